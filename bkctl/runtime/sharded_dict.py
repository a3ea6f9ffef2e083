"""A dict with integer keys that is split into small shards, so that resizing never causes a long pause.

A full dict copies its table. With 1.4 million keys that takes 100 ms, during which no other Python thread
runs, whereas copying a shard takes microseconds. Neighbouring keys share a shard: if consecutive keys were
distributed round-robin, all shards would become full at the same moment.
"""

from collections.abc import Iterator, MutableMapping
from typing import Any, overload

from bkctl.native.extension import NEIGHBOURS

_PARTS = 1021  # a prime, so that keys with a common stride still reach every shard
_ONE_DICT_MAX = 100_000  # copying this many keys takes 5 ms


class ShardedDict[V](MutableMapping[int, V]):
    """Stores key N in `parts[N // NEIGHBOURS % len(parts)]`. Iteration proceeds shard by shard."""

    __slots__ = ("parts",)

    def __init__(self) -> None:
        self.parts: tuple[dict[int, V], ...] = tuple({} for _ in range(_PARTS))

    def __del__(self) -> None:
        """Free the shards one at a time, because freeing a million keys in one step takes 15 ms."""
        parts, self.parts = list(self.parts), ()
        while parts:
            parts.pop()

    def __getitem__(self, key: int) -> V:
        return self.parts[key // NEIGHBOURS % _PARTS][key]

    @overload
    def get(self, key: int, /) -> V | None: ...
    @overload
    def get[T](self, key: int, /, default: V | T) -> V | T: ...
    def get(self, key: int, /, default: Any = None) -> Any:
        return self.parts[key // NEIGHBOURS % _PARTS].get(key, default)

    def __contains__(self, key: object) -> bool:
        return isinstance(key, int) and key in self.parts[key // NEIGHBOURS % _PARTS]

    def __setitem__(self, key: int, value: V) -> None:
        self.parts[key // NEIGHBOURS % _PARTS][key] = value

    def __delitem__(self, key: int) -> None:
        del self.parts[key // NEIGHBOURS % _PARTS][key]

    def __iter__(self) -> Iterator[int]:
        for part in self.parts:
            yield from part

    def __len__(self) -> int:
        return sum(map(len, self.parts))


def dict_for[V](count: int) -> MutableMapping[int, V]:
    """Return an empty mapping for about `count` keys: a plain dict if that is small enough."""
    return ShardedDict() if count > _ONE_DICT_MAX else {}
