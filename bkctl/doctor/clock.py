"""Checks that this machine's clock does not jump, and that a time service keeps it synchronised.

Source: adjtimex(2), timedatectl(1).
"""

import ctypes
import os
import struct
import subprocess
import time
from dataclasses import dataclass

from bkctl.doctor.check import Check, CheckArea, CheckState

_WATCH_S = 0.2
_JUMP_MS_MAX = 20.0
_ERROR_MS_MAX = 1_000.0
_BEFORE_ANY_BOOKIE_S = 1_577_836_800  # 2020-01-01; an earlier time means that the clock was never set
_TIMEX_BYTES = 512  # struct timex takes 208 bytes on 64-bit Linux; the rest is a safety margin
_STATUS_OFFSET, _MAX_ERROR_OFFSET = 40, 24
_STA_UNSYNC = 0x40


@dataclass(frozen=True, slots=True)
class ClockFacts:
    """Measurements of the system clock.

    Attributes:
        jump_ms: How far the wall clock moved against the monotonic clock during the measurement.
        synchronised: Whether a time service controls the clock, or None if unknown.
        max_error_ms: The kernel's error estimate, or None if unknown.
    """

    wall_s: float
    jump_ms: float
    synchronised: bool | None
    source: str
    max_error_ms: float | None = None


def clock_facts() -> ClockFacts:
    """Probe the clock, which takes 0.2 s."""
    jump_ms = _jump_ms()
    kernel = _adjtimex()
    if kernel is not None:
        return ClockFacts(time.time(), jump_ms, kernel[0], "adjtimex", kernel[1])
    reported = _timedatectl()
    return ClockFacts(time.time(), jump_ms, reported, "timedatectl" if reported is not None else "")


def _jump_ms() -> float:
    before_ns = _wall_less_monotonic_ns()
    time.sleep(_WATCH_S)
    return abs(_wall_less_monotonic_ns() - before_ns) / 1e6


def _wall_less_monotonic_ns() -> int:
    """Return the clocks' offset from the tightest of five readings, as a pause would look like a jump."""
    tries = []
    for _ in range(5):
        before_ns = time.monotonic_ns()
        wall_ns = time.time_ns()
        after_ns = time.monotonic_ns()
        tries.append((after_ns - before_ns, wall_ns - before_ns))
    return min(tries)[1]


def _adjtimex() -> tuple[bool, float] | None:
    """Query the kernel for (synchronised, maximum error in ms), or return None if that is unavailable."""
    if ctypes.sizeof(ctypes.c_long) != 8 or os.uname().sysname != "Linux":
        return None
    buffer = ctypes.create_string_buffer(_TIMEX_BYTES)  # with modes 0, nothing is set
    try:
        result = ctypes.CDLL(None, use_errno=True).adjtimex(buffer)
    except OSError, AttributeError:
        return None
    if result < 0:
        return None
    return parse_timex(buffer.raw)


def parse_timex(data: bytes) -> tuple[bool, float]:
    """Extract (synchronised, maximum error in ms) from a 64-bit Linux `struct timex`."""
    (status,) = struct.unpack_from("=i", data, _STATUS_OFFSET)
    (max_error_us,) = struct.unpack_from("=q", data, _MAX_ERROR_OFFSET)
    return not status & _STA_UNSYNC, max_error_us / 1000


def _timedatectl() -> bool | None:
    command = ["timedatectl", "show", "--property=NTPSynchronized", "--value"]
    try:
        reported = subprocess.run(
            command, capture_output=True, text=True, timeout=2, check=True
        ).stdout.strip()
    except OSError, subprocess.SubprocessError:
        return None
    return {"yes": True, "no": False}.get(reported)


def check_clock(facts: ClockFacts) -> list[Check]:
    """Check the clock for jumps and for synchronisation."""
    return [_check_jump(facts), _check_synchronised(facts)]


def _check_jump(facts: ClockFacts) -> Check:
    day = time.strftime("%Y-%m-%d", time.gmtime(facts.wall_s))
    if facts.wall_s < _BEFORE_ANY_BOOKIE_S:
        fix = "set the clock: timedatectl set-ntp true"
        return Check(CheckArea.TIME, "clock", CheckState.PROBLEM, "wall clock", f"it reports {day}", fix)
    detail = f"it moved by {facts.jump_ms:.1f} ms against the monotonic clock"
    if facts.jump_ms > _JUMP_MS_MAX:
        fix = "let one service slew the clock instead of setting it: chronyd, or systemd-timesyncd"
        return Check(CheckArea.TIME, "clock", CheckState.WARNING, "wall clock", detail, fix)
    return Check(CheckArea.TIME, "clock", CheckState.OK, "wall clock", detail)


def _check_synchronised(facts: ClockFacts) -> Check:
    if facts.synchronised is None:
        detail = "neither adjtimex nor timedatectl reports whether it is synchronised"
        return Check(CheckArea.TIME, "synchronised", CheckState.UNKNOWN, "wall clock", detail)
    if not facts.synchronised:
        detail = f"it is not synchronised, according to {facts.source}"
        fix = "timedatectl set-ntp true, or run chronyd on this machine (for a container, on its host)"
        return Check(CheckArea.TIME, "synchronised", CheckState.WARNING, "wall clock", detail, fix)
    error_ms = facts.max_error_ms
    off = "" if error_ms is None else f", off by {error_ms:.0f} ms at most"
    detail = f"it is synchronised, according to {facts.source}{off}"
    if error_ms is not None and error_ms > _ERROR_MS_MAX:
        fix = "check the time service: chronyc tracking, or timedatectl timesync-status"
        return Check(CheckArea.TIME, "synchronised", CheckState.WARNING, "wall clock", detail, fix)
    return Check(CheckArea.TIME, "synchronised", CheckState.OK, "wall clock", detail)
