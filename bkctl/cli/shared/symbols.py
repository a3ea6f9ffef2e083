"""Status symbols such as ✓ and ✗, with ASCII substitutes for terminals that cannot show them."""

import os
import sys

from bkctl.cli.options import global_options
from bkctl.cli.render import colored, use_color

_SIGNS = {"ok": "✓", "info": "·", "warning": "!", "problem": "✗", "unknown": "?"}
_ASCII = {"ok": "+", "info": "-", "warning": "!", "problem": "x", "unknown": "?"}
_COLORS = {"ok": "green", "warning": "yellow", "problem": "red", "unknown": "yellow"}


def status_symbol(state: str) -> str:
    """Return the coloured symbol for "ok", "info", "warning", "problem" or "unknown"."""
    encoding = (sys.stdout.encoding or "ascii").lower().replace("-", "")
    plain = os.environ.get("TERM") == "dumb" or encoding != "utf8"
    sign = (_ASCII if plain else _SIGNS)[state]
    color = _COLORS.get(state)
    return colored(sign, color) if color and use_color(sys.stdout, global_options().color) else sign
