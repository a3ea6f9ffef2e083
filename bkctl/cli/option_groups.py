"""Lets a command receive several options as one dataclass, whose fields declare them."""

import functools
import inspect
from collections.abc import Callable
from typing import Any, get_args


class OptionGroup:
    """Marks a parameter as `Annotated[SomeDataclass, OptionGroup(...)]`.

    The command gets an option for each of the named fields, or for all fields if none is named.
    """

    def __init__(self, *fields: str) -> None:
        self.fields = fields


def expand_option_groups(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return `function` with the signature that Typer needs, which has one parameter for each option."""
    parameters: list[inspect.Parameter] = []
    groups = []
    for parameter in inspect.signature(function).parameters.values():
        match get_args(parameter.annotation):
            case (kind, OptionGroup(fields=fields)):
                declared = inspect.signature(kind).parameters
                parameters += [declared[field] for field in fields or declared]
                groups.append((parameter.name, kind, fields or tuple(declared)))
            case _:
                parameters.append(parameter)
    if not groups:
        return function

    @functools.wraps(function)
    def invoke(**arguments: Any) -> Any:
        for name, kind, fields in groups:
            arguments[name] = kind(**{field: arguments.pop(field) for field in fields})
        return function(**arguments)

    keywords = [each.replace(kind=each.KEYWORD_ONLY) for each in parameters]
    vars(invoke)["__signature__"] = inspect.Signature(keywords)
    invoke.__annotations__ = {each.name: each.annotation for each in parameters}
    return invoke
