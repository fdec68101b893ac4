"""CSV (RFC 4180) that is safe to open in a spreadsheet: no text of a user becomes a formula. Pure.

Characters that cannot be printed become escapes, so a cell has no tab and no line break. An apostrophe goes before a sign
that starts a formula: at the start of a cell, and after a comma or a semicolon, because a program that splits at another
separator disregards the quotes. Source: OWASP's page "CSV Injection".
"""

import csv
import io
import re
from collections.abc import Iterable
from typing import Final

from conclave.formats.text import printable

# Matches the empty position for an apostrophe: "=1;@x" becomes "'=1;'@x". The signs are - = + @ and their full-width forms,
# also after spaces and quotes.
_FORMULA: Final = re.compile(r'(?:\A|(?<=[,;]))(?=[ "]*[-=+@\uff0d\uff1d\uff0b\uff20])')


def csv_lines(rows: Iterable[Iterable[str]]) -> str:
    """Return rows as lines of quoted cells."""
    text = io.StringIO()
    cells = ([_FORMULA.sub("'", printable(cell)) for cell in row] for row in rows)
    csv.writer(text, quoting=csv.QUOTE_ALL).writerows(cells)
    return text.getvalue()
