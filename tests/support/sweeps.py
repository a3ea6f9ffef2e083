"""Divides the cases of a parametrized test between `make test` and `make test-system`."""

from collections.abc import Callable, Iterable

import pytest


def sweep(
    names: str | tuple[str, ...], cases: Iterable[object], *, every: int = 0, ids: Callable | None = None
) -> pytest.MarkDecorator:
    """Parametrize a test. `make test` runs only the first case, or with `every`, each n-th one."""
    parameters = []
    for index, case in enumerate(cases):
        is_sampled = (index % every if every else index) == 0
        values = (case,) if isinstance(names, str) else case
        parameters.append(pytest.param(*values, marks=() if is_sampled else pytest.mark.system))
    return pytest.mark.parametrize(names, parameters, ids=ids)
