"""Formats results as Markdown tables with aligned columns."""

from collections.abc import Sequence


def table(heads: Sequence[str], rows: Sequence[Sequence[object]]) -> str:
    """Returns a table whose first column is aligned left, and the others right."""
    cells = [[str(cell) for cell in row] for row in (heads, *rows)]
    first, *widths = (max(3, *map(len, column)) for column in zip(*cells, strict=True))
    cells.insert(1, ["-" * first, *("-" * (width - 1) + ":" for width in widths)])
    return "\n".join(f"| {' | '.join([row[0].ljust(first), *map(str.rjust, row[1:], widths)])} |" for row in cells)


def percent(part: int, whole: int) -> str:
    """Rounds down, so that a figure never reaches a target that it has missed."""
    return f"{part * 1000 // whole / 10:.1f} %" if whole else "-"
