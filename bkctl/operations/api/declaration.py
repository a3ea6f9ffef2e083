"""What a changing method of `BookKeeperAdmin` declares about its calls and their results."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NotRequired, TypedDict

Arguments = Mapping[str, Any]


def unless_raised(_result: object) -> bool:
    """Declare the success of a method that reports every failure as an exception."""
    return True


def changes_only_files(_arguments: Arguments) -> bool:
    """Declare that no call of a method changes the cluster."""
    return False


@dataclass(frozen=True, slots=True, kw_only=True)
class Declaration:
    """The arguments of the decorators `changing` and `undoable`.

    Attributes:
        succeeded: Whether a result is a complete success, for which the method's command exits with 0.
        refused: Whether any other result is the refusal of a safety check, and not a failure.
        changes_cluster: Whether a call with these arguments changes the cluster. If not, a read-only admin
            accepts it, and it is not recorded.
        recorded: False if the change must not be added to the history of events.
        targets: The attributes of the argument `plan` that the history shows.
    """

    succeeded: Callable[[Any], bool]
    refused: Callable[[Any], bool] = lambda _result: False
    changes_cluster: Callable[[Arguments], bool] = lambda _arguments: True
    recorded: bool = True
    targets: tuple[str, ...] = ()

    def outcome(self, result: object) -> str:
        """Return the word that the history records for a result."""
        if self.succeeded(result):
            return "succeeded"
        return "refused" if self.refused(result) else "failed"


class Declared(TypedDict):
    """The fields of `Declaration` as keyword arguments."""

    succeeded: Callable[[Any], bool]
    refused: NotRequired[Callable[[Any], bool]]
    changes_cluster: NotRequired[Callable[[Arguments], bool]]
    recorded: NotRequired[bool]
    targets: NotRequired[tuple[str, ...]]
