from itertools import groupby

import pytest
from hypothesis import given
from hypothesis import strategies as st

from conclave.cli.run.masking import MASK, Masker, patterns_of


def masked(pieces, patterns):
    masker = Masker()
    return b"".join(masker.feed(piece, patterns) for piece in pieces) + masker.flush(patterns)


@given(st.lists(st.text("ab").map(str.encode)), st.sets(st.text("ab", min_size=2, max_size=5).map(str.encode)))
def test_exactly_the_bytes_of_values_are_masked_wherever_the_stream_is_cut(pieces, patterns):
    text = b"".join(pieces)
    places = range(len(text))
    hidden = {at + n for each in patterns for at in places if text.startswith(each, at) for n in range(len(each))}
    parts = (
        MASK if is_hidden else bytes(text[at] for at in run) for is_hidden, run in groupby(places, hidden.__contains__)
    )

    assert masked(pieces, patterns) == b"".join(parts)


@pytest.mark.parametrize(
    ("value", "printed", "shown"),
    [
        ("first\nsecond\n", b"> first\r\n> second\r\n", b"> *****\r\n> *****\r\n"),
        ({"password": ["hunter2"]}, b"password hunter2", b"password *****"),
        ('p@ss"', b'p%40ss%22 "p@ss\\""', b'***** "*****"'),
        ('pä&"', 'pä&\\"'.encode(), b"*****"),
        ("it's mine", b"+ true 'it'\\''s mine'", b"+ true '*****'"),
        ({"on": True}, b"true", b"true"),
        (4711, b"\xff4711", b"\xff*****"),
        ("", b"text", b"text"),
    ],
)
def test_lines_parts_and_escaped_forms_of_a_value_are_masked(value, printed, shown):
    assert masked([printed], patterns_of(value)[0]) == shown


def test_only_the_start_of_a_value_is_held_back_and_its_rest_is_masked_after_a_flush():
    masker, patterns = Masker(), {b"hunter2"}

    shown = [masker.feed(b"name: h", patterns), masker.flush(patterns), masker.feed(b"unter2!", patterns)]

    assert shown == [b"name: ", b"h", b"*****!"]
