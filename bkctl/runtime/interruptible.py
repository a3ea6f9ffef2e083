"""Ends a wait early, without a timer or a task for it."""

import asyncio
from typing import Self


class Interruptible:
    """A `with` block that a callback can end early. It cancels the task, as `asyncio.timeout` does.

    Execution then continues after the block, unless the task was also cancelled for another reason.
    """

    def __init__(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        self._task, self._cancellations = task, task.cancelling()
        self._is_interrupted = False

    def interrupt(self) -> None:
        """End the block. Call this at most once, and only while the block waits."""
        self._is_interrupted = True
        self._task.cancel()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, _error: object, _traceback: object) -> bool:
        return (
            self._is_interrupted
            and self._task.uncancel() <= self._cancellations
            and kind is asyncio.CancelledError
        )
