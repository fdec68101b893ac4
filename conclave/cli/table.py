"""Tables and headings as plain text.

Pure. Columns are as wide as their widest cell and separated by four spaces; an empty cell becomes "n/a"; the header is
followed by a line of dashes.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final
lazy import textwrap

from conclave.formats.documents.json_text import cell
from conclave.formats.durations import format_short

GAP: Final = "    "
WRAP_COLUMNS: Final = 80
"""Line width for prose in a terminal."""

_DURATION_NAMES: Final = ("period", "ttl", "duration")


def columns(rows: Sequence[Sequence[str]], *, gap: str = GAP) -> str:
    """Align cells in columns, without trailing spaces."""
    filled = [[text or "n/a" for text in row] for row in rows]
    widths: dict[int, int] = {}
    for row in filled:
        for column, text in enumerate(row):
            widths[column] = max(widths.get(column, 0), len(text))
    lines = []
    for row in filled:
        padded = [text.ljust(widths[column]) for column, text in enumerate(row)]
        lines.append(gap.join(padded).rstrip())
    return "\n".join(lines)


def table(names: Sequence[str], rows: Sequence[Sequence[str]], *, gap: str = GAP) -> str:
    """Align rows below the column names and a line of dashes."""
    return columns([names, ["-" * len(name) for name in names], *rows], gap=gap)


def rows_of(data: Mapping[str, Any]) -> list[list[str]]:
    """Return a name and a cell for each entry, sorted; durations in seconds get a readable form."""
    return [[name, _entry(name, data[name])] for name in sorted(data)]


def _entry(name: str, value: Any) -> str:
    is_duration = name in _DURATION_NAMES or name.endswith(tuple("_" + suffix for suffix in _DURATION_NAMES))
    if is_duration and isinstance(value, int | float) and not isinstance(value, bool):
        return format_short(int(value))
    return cell(value)


def key_value_table(rows: Sequence[Sequence[str]]) -> str:
    """Align rows of two cells under Key and Value."""
    return table(["Key", "Value"], rows)


def heading(title: str, width: int) -> str:
    """Centre a title in a line of "=" about `width` wide. A title that leaves no room gets two on each side."""
    missing = width - len(title) - 2  # A space stands on each side of the title.
    bar = "=" * ((missing + 1) // 2) if missing > 0 else "=="
    return f"{bar} {title} {bar}"


def data_width(names: Sequence[str]) -> int:
    """Return the `width` for the heading above a `key_value_table` with these keys: up to the end of the word "Value"."""
    return max(map(len, names), default=0) + len(GAP) + len("Value")


def wrapped(text: str, indent: str) -> str:
    """Wrap text to the width of a terminal; every line starts with `indent`."""
    options: dict[str, Any] = {"break_long_words": False, "break_on_hyphens": False}  # Paths and flags stay whole.
    return textwrap.fill(
        " ".join(text.split()), WRAP_COLUMNS, initial_indent=indent, subsequent_indent=indent, **options
    )
