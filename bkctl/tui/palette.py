"""The colour themes. Every state also has a symbol, so that no information depends on colour alone."""

from dataclasses import dataclass, replace

from rich.text import Text
from textual.theme import BUILTIN_THEMES, Theme

SIGNS = {"rw": "●", "ro": "◐", "down": "✗", "lost": "✗", "maint": "◆"}
SEVERITY_SIGNS = {"error": "✗", "warning": "!", "info": "·"}


def styled(text: str, style: str) -> Text:
    """Return text for Textual to render. It would take a base style such as "red" for a fixed web colour."""
    return Text.assemble((text, style))


@dataclass(frozen=True, slots=True)
class Palette:
    """The colours of one theme by meaning, in Rich's style notation."""

    name: str
    ok: str
    warning: str
    error: str
    accent: str
    muted: str
    text: str
    adds: str
    reads: str
    latency: str
    background: str
    surface: str
    band: str  # the background of column titles that separate tables
    selected: str
    dark: bool = True

    @property
    def native(self) -> bool:
        """Whether it uses the terminal's own colours, whose values are unknown."""
        return self.background == "default"

    @property
    def cursor(self) -> str:
        """The style of the row under the cursor, and of the current tab."""
        return "not dim default reverse" if self.native else f"{self.text} on {self.selected}"

    def of_condition(self, condition: str) -> str:
        return {"rw": self.ok, "ro": self.warning, "maint": self.warning}.get(condition, self.error)

    def of_directory(self, state: str) -> str:
        return {"rw": self.ok, "ro": self.warning, "restoring": self.warning}.get(state, self.error)

    def of_severity(self, severity: str) -> str:
        return {"error": self.error, "warning": self.warning}.get(severity, self.muted)

    def of_state(self, state: str) -> str:
        return {"ok": self.ok, "degraded": self.warning, "unhealthy": self.error}.get(state, self.muted)

    def of_ratio(self, used: float | None) -> str:
        """Return the colour for a usage ratio."""
        if used is None:
            return self.muted
        return self.error if used >= 0.95 else self.warning if used >= 0.90 else self.ok

    def theme(self) -> Theme:
        """Return the equivalent Textual theme."""
        if self.native:
            base = BUILTIN_THEMES["ansi-dark"]
            return replace(base, name=self.name, accent="ansi_cyan", primary="ansi_cyan")
        return Theme(
            name=self.name,
            primary=self.accent,
            secondary=self.adds,
            accent=self.accent,
            warning=self.warning,
            error=self.error,
            success=self.ok,
            foreground=self.text,
            background=self.background,
            surface=self.surface,
            panel=self.selected,
            dark=self.dark,
        )


PALETTES = (
    Palette(
        name="bkctl",
        ok="#5fd787",
        warning="#ffc14d",
        error="#ff6b6b",
        accent="#5fafff",
        muted="#8a929e",
        text="#d8dee9",
        adds="#5fd7d7",
        reads="#c79bff",
        latency="#7f9fff",
        background="#0f141a",
        surface="#161d26",
        band="#1b2531",
        selected="#26405c",
    ),
    # The Okabe-Ito colours, which are distinguishable with any kind of colour blindness.
    Palette(
        name="bkctl-colorblind",
        ok="#56b4e9",
        warning="#f0e442",
        error="#ee7733",
        accent="#56b4e9",
        muted="#9a9a9a",
        text="#e6e6e6",
        adds="#56b4e9",
        reads="#cc79a7",
        latency="#009e73",
        background="#101010",
        surface="#1a1a1a",
        band="#222222",
        selected="#3a3a3a",
    ),
    Palette(
        name="bkctl-light",
        ok="#137a36",
        warning="#8f5b00",
        error="#c4202c",
        accent="#0a5fc2",
        muted="#5f6873",
        text="#1f2328",
        adds="#087580",
        reads="#7a3fd0",
        latency="#3550c8",
        background="#ffffff",
        surface="#f1f3f6",
        band="#e8ecf1",
        selected="#cfe0f5",
        dark=False,
    ),
    # Muted text is dim, because no colour of a terminal is a readable grey on every background.
    Palette(
        name="bkctl-terminal",
        ok="not dim green",
        warning="not dim yellow",
        error="not dim red",
        accent="not dim cyan",
        muted="dim default",
        text="not dim default",
        adds="not dim cyan",
        reads="not dim magenta",
        latency="not dim blue",
        background="default",
        surface="default",
        band="default",
        selected="default",
    ),
)
TERMINAL_PALETTE = PALETTES[-1]
