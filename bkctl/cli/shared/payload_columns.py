"""The columns that show the payload of an entry or a record."""

from bkctl.cli.render import Column, Row

_PREVIEW_CHARS = 64


class _PayloadColumn(Column):
    """Shows binary payloads too on a terminal, so that a table needs no second, mostly empty column."""

    def plain_cell(self, row: Row) -> str:
        digits = row.get("payload_hex")
        return super().plain_cell(row) if digits is None else preview(f"hex:{digits[:_PREVIEW_CHARS]}")


def preview(text: str) -> str:
    return text if len(text) <= _PREVIEW_CHARS else text[: _PREVIEW_CHARS - 1] + "…"


PAYLOAD_COLUMNS = (
    _PayloadColumn("payload", text=preview),
    Column("payload_hex", text=preview, only="scripts"),
)
