"""The layout of tables for people. No value is cropped or left out, whatever the width."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from rich.cells import cell_len
from rich.text import Text

GAP = "  "


def table_lines(
    columns: Sequence[str], rows: Sequence[Sequence[Text]], width_chars: int | None
) -> Iterator[Text]:
    """Yield the lines of a table, or a few lines for each row if the table is too wide.

    A single value that exceeds the width stays on one line, so print the lines without cropping.

    Args:
        columns: the headings. A heading that ends in ``>`` marks a column of numbers.
        width_chars: None means no limit.
    """
    headings = [Text(column.rstrip(">"), style="bold") for column in columns]
    widths = [max(cell.cell_len for cell in cells) for cells in zip(headings, *rows, strict=True)]
    if rows and width_chars is not None and sum(widths) + len(GAP) * len(widths[1:]) > width_chars:
        for row in rows:
            yield from _record(headings, row, width_chars)
        return
    for row in (headings, *rows):
        yield Text(GAP).join(map(_padded, columns, row, widths))


def _padded(column: str, cell: Text, width_chars: int) -> Text:
    padding = " " * (width_chars - cell.cell_len)
    return Text.assemble(padding, cell) if column.endswith(">") else Text.assemble(cell, padding)


def _record(headings: Sequence[Text], row: Sequence[Text], width_chars: int) -> Iterator[Text]:
    """Yield the first cell with its heading, and the other cells indented below."""
    first, *others = (
        Text.assemble(f"{heading}: " if heading else "", cell) if cell else cell
        for heading, cell in zip(headings, row, strict=True)
    )
    yield Text.assemble(first, style="bold")
    line = Text()
    for field in filter(None, others):
        if line and cell_len(f"{line}{GAP}{field}") > width_chars:
            yield line
            line = Text()
        line = Text.assemble(line, GAP, field)
    if line:
        yield line
