"""Decides whether the output options call for rows, and warns about those that cannot have an effect."""

from collections.abc import Collection

from bkctl.cli.confirm import note
from bkctl.cli.option_warnings import warn_ignored
from bkctl.cli.options import GlobalOptions, Output, global_options

FORMAT_OPTIONS = ("--output", "--columns", "--query", "--no-headers")
_ROW_OPTIONS = (*FORMAT_OPTIONS, "--filter", "--sort", "--limit")


def has_row_options() -> bool:
    """Return whether an option other than -o refers to rows or columns, so that rows replace a report."""
    options = global_options()
    return any(
        (options.columns, options.filters, options.sort, options.limit, options.no_headers, options.query)
    )


def warn_unused(reason: str, names: Collection[str] = _ROW_OPTIONS) -> None:
    """Warn about those of the options that were given. `reason` is a phrase such as "with --raw"."""
    for name in names:
        warn_ignored(name, reason)


def warn_if_held_back() -> None:
    """Warn if the options keep a command that follows its source from printing rows as they arrive."""
    options = global_options()
    if options.sort or (options.output is Output.YAML and options.limit is None):
        option = "--sort" if options.sort else "-o yaml"
        note(f"warning: {option} needs all rows, so nothing is printed while more of them may follow")


def warn_about_format(form: Output, options: GlobalOptions) -> None:
    """Warn about the options that the format ignores."""
    if options.no_headers and form in (Output.JSON, Output.JSONL, Output.YAML):
        warn_ignored("--no-headers", f"with {form} output")
    if options.query is None and form is Output.NAME and len(options.columns) > 1:
        warn_ignored("--columns", "after its first column with -o name")
