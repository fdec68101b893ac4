"""No cell becomes a formula, wherever a spreadsheet splits the lines."""

import csv
import io
import re

from hypothesis import given
from hypothesis.strategies import lists, text

from conclave.formats.spreadsheet import csv_lines


def test_ordinary_text_is_kept():
    row = ["secret/größe-1", 'say "a, b"', "a@example.com", ""]

    assert list(csv.reader(io.StringIO(csv_lines([row])))) == [row]


@given(lists(text('=+-@\uff1d \t\r\n\xa0\ufeff\u2028",;a', max_size=6), min_size=1, max_size=3))
def test_no_piece_starts_a_formula(row):
    lines = csv_lines([row])

    assert not re.search('(^|[,;\t\r\n])[\\s\ufeff"]*[-=+@\uff1d]', lines)
    assert [len(each) for each in csv.reader(io.StringIO(lines))] == [len(row)]
