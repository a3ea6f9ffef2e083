"""Chooses and judges the keys with which a bookie proves that no shard of its store has gone back in time.

Each shard is a separate database that holds a range of key hashes, so one key proves nothing about the other
shards. A bookie therefore keeps *witnesses* on every shard. They are named by numbers, which it chooses for
the hashes of their keys:

    one shard's hashes:   |E      i      i      i      i      i      i      E|

- The two *edge* witnesses receive each generation before the bookie records it. A shard is current if its
  edges have that generation. If the shard is split, each part inherits one of them.
- The *inner* witnesses only exist. If a part is split again before the next generation, some of the new
  shards have no edge. Such a shard was created after that generation, so no copy of it can be older. It can
  only have lost everything, which a missing inner witness shows.

The generation's node lists the witnesses as JSON. A witness holds the numbers of `Witness`, separated by
spaces.
"""

import json
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from bkctl.errors import CorruptDataError
from bkctl.formats.oxia import key_hash

_PER_SHARD = 8  # so a range can be halved three times while its bookie is down
_CANDIDATES = 256  # for each shard, so that its edges are within about 0.4 % of its ends
_NAMES_MAX = 2_000  # for each shard; one with less than about 0.1 % of an equal share may get no witness
_LAYOUT_BYTES_MAX = 1 << 20
_DIGITS_MAX = 20


class WitnessLayout(NamedTuple):
    """The names of a bookie's witnesses."""

    edges: tuple[int, ...] = ()
    inner: tuple[int, ...] = ()


class Witness(NamedTuple):
    """A generation, the one that it replaces, and the bookie's incarnation at that time."""

    generation: int
    replaces: int
    incarnation: int


@lru_cache(256)
def choose_layout(parent: str, shards: tuple[range, ...]) -> WitnessLayout:
    """Choose witnesses below the node `parent` for these ascending ranges of hashes."""
    starts = [shard.start for shard in shards]
    candidates: list[list[tuple[int, int]]] = [[] for _ in shards]
    lacking = len(shards)
    for name in range(_NAMES_MAX * len(shards)):
        hashed = key_hash(f"{parent}/{name}")
        found = candidates[bisect_right(starts, hashed) - 1]
        if len(found) < _CANDIDATES:
            found.append((hashed, name))
            lacking -= len(found) == _CANDIDATES
        if not lacking:
            break
    edges: dict[int, None] = {}
    inner: dict[int, None] = {}
    for shard, found in zip(shards, candidates, strict=True):
        if found:
            edges |= {min(found)[1]: None, max(found)[1]: None}
            for part in range(1, _PER_SHARD - 1):
                middle = shard.start + len(shard) * (2 * part + 1) // (2 * _PER_SHARD)
                inner[min((abs(hashed - middle), name) for hashed, name in found)[1]] = None
    return WitnessLayout(tuple(edges), tuple(name for name in inner if name not in edges))


def shards_without_edge(parent: str, layout: WitnessLayout, shards: Sequence[range]) -> list[range]:
    """Return the shards that splits have created after the generation of `layout`, and that have no edge."""
    edges = [key_hash(f"{parent}/{name}") for name in layout.edges]
    return [shard for shard in shards if edges and not any(hashed in shard for hashed in edges)]


def needed_witnesses(
    parent: str, layout: WitnessLayout, shards: Sequence[range]
) -> tuple[list[int], tuple[range, ...]]:
    """Return the inner witnesses of the shards that have no edge, and the shards without any witness."""
    without_edge = shards_without_edge(parent, layout, shards)
    hashes = {name: key_hash(f"{parent}/{name}") for name in layout.inner} if without_edge else {}
    inner = [name for name, hashed in hashes.items() if any(hashed in shard for shard in without_edge)]
    unproven = (shard for shard in without_edge if not any(hashes[name] in shard for name in inner))
    return inner, tuple(unproven)


def oldest_generation(number: int, layout: WitnessLayout, found: Mapping[int, Witness | None]) -> int:
    """Return the generation that every shard has reached, given the witnesses of generation `number`."""
    if any(witness is None for witness in found.values()):
        return 0
    return min([number, *(witness.generation for name in layout.edges if (witness := found[name]))])


def encode_layout(layout: WitnessLayout) -> bytes:
    return json.dumps(layout._asdict(), separators=(",", ":")).encode()


def decode_layout(data: bytes) -> WitnessLayout:
    """Decode a layout. Earlier releases and other stores leave it empty. Raises CorruptDataError."""
    if not data:
        return WitnessLayout()
    try:
        fields = json.loads(data[:_LAYOUT_BYTES_MAX])
        layout = WitnessLayout(tuple(fields["edges"]), tuple(fields["inner"]))
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        raise CorruptDataError("it is no list of witnesses") from error
    if not all(type(name) is int and name >= 0 for name in (*layout.edges, *layout.inner)):
        raise CorruptDataError("a witness has an invalid name")
    return layout


def encode_witness(witness: Witness) -> bytes:
    return b"%d %d %d" % witness


def decode_witness(data: bytes) -> Witness:
    """Decode a witness. Raises CorruptDataError."""
    numbers = data.split(b" ", 3)
    if len(numbers) != 3 or not all(each.isdigit() and len(each) <= _DIGITS_MAX for each in numbers):
        raise CorruptDataError("it does not hold three numbers")
    return Witness(*map(int, numbers))
