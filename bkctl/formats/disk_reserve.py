"""When a directory that has reached its reserve becomes writable again. Bookies and `health` must agree."""

_MARGIN_OF_RESERVE = 0.25
_MARGIN_OF_DISK_MAX = 0.05  # otherwise a small disk would stay full with live data that it has accepted


def resume_bytes(reserve_bytes: int, total_bytes: int) -> int:
    """Return the free space that a full directory needs, which includes a margin against flapping."""
    return reserve_bytes + int(min(_MARGIN_OF_RESERVE * reserve_bytes, _MARGIN_OF_DISK_MAX * total_bytes))
