"""Tables of figures, for a terminal and for the performance page."""

from collections.abc import Sequence

from msgspec import Struct

type Row = Sequence[str | int | float | None]


class Table(Struct, frozen=True):
    """Rows with one cell per column. A number has three digits, or two decimals below 1. None is an empty cell."""

    heads: tuple[str, ...]
    rows: Sequence[Row]

    def without_empty_columns(self) -> Table:
        """Return the table without the columns that have no figure."""
        kept = [
            number for number in range(len(self.heads)) if not number or any(shown(row[number]) for row in self.rows)
        ]
        return Table(
            tuple(self.heads[number] for number in kept), [[row[number] for number in kept] for row in self.rows]
        )

    def as_text(self) -> str:
        """Return the table for a terminal, with the first column left-aligned and the others right-aligned."""
        rows = [list(map(shown, row)) for row in self.rows]
        widths = [max(map(len, column)) for column in zip(self.heads, *rows, strict=True)]
        lines = []
        for first, *others in (self.heads, ["-" * width for width in widths], *rows):
            cells = (cell.rjust(width) for cell, width in zip(others, widths[1:], strict=True))
            lines.append("  ".join([first.ljust(widths[0]), *cells]).rstrip())
        return "\n".join(lines)

    def as_markdown(self) -> str:
        """Return the table in Markdown."""
        rule = ("---", *(["---:"] * (len(self.heads) - 1)))
        return "".join(f"| {' | '.join(map(shown, row))} |\n" for row in (self.heads, rule, *self.rows))


def shown(cell: str | float | None) -> str:
    """Return a cell as a string."""
    if cell is None or isinstance(cell, str):
        return cell or ""
    if isinstance(cell, int) or abs(cell) >= 99.95:
        return f"{cell:,.0f}"
    return f"{cell:.2f}" if abs(cell) < 1 else f"{cell:#.3g}"


def compared(ours: float, theirs: float) -> tuple[float, float, str]:
    """Return the cells for two rates and their ratio."""
    return ours, theirs, f"{ours / theirs:.1f}"
