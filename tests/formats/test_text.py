"""What editors, shells and other operating systems do to text on its way."""

import json
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis.strategies import binary, dictionaries, lists, recursive, text

from conclave.formats.text import (
    TextError,
    clean_value,
    common_prefix,
    decode_exactly,
    decode_pieces,
    decode_text,
    one_word,
    plain_lines,
    read_file,
    variable,
    without_last_commas,
)

WRITTEN = 'name = "Zoë"\nend = 1\n'


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32", "utf-32-be"])
def test_a_text_is_the_same_in_every_unicode_encoding(encoding: str) -> None:
    assert decode_text(WRITTEN.encode(encoding), "a.hcl") == WRITTEN


def test_a_doubled_mark_is_removed():
    content = ("\ufeff" + WRITTEN).encode("utf-8-sig")

    assert decode_text(content, "a") == "".join(decode_pieces(iter([content]), "a")) == WRITTEN


def test_a_mark_may_stand_in_front_of_utf_16_and_big_endian_text() -> None:
    assert decode_text(("\ufeff" + WRITTEN).encode("utf-16-be"), "a.hcl") == WRITTEN


@pytest.mark.parametrize("line_end", ["\r\n", "\r", "\n"])
def test_lines_end_alike_whatever_system_wrote_them(line_end: str) -> None:
    assert plain_lines(WRITTEN.replace("\n", line_end)) == WRITTEN


def test_the_marks_of_joined_files_are_dropped() -> None:
    assert plain_lines("a = 1\r\n\ufeffb = 2") == "a = 1\nb = 2"


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        ("a = 1\r\nname = Zoë".encode("cp1252"), "it is not valid UTF-8; save it as UTF-8"),
        (b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\x03", "it is not valid UTF-8; save it as UTF-8"),
        (b"text\nand \x00 more", "this is a binary file, not text"),
        (b"\xff\xfea\x00b", "it is not valid UTF-16; save it as UTF-8"),
    ],
)
def test_what_is_no_text_is_one_sentence_with_source_and_cause(content: bytes, problem: str) -> None:
    with pytest.raises(TextError) as rejection:
        decode_text(content, "a.hcl")

    assert str(rejection.value) == f"a.hcl: {problem}"


@given(binary(max_size=40))
def test_any_bytes_are_text_or_a_text_error(content: bytes) -> None:
    with suppress(TextError):
        assert "\0" not in decode_text(content, "a")


@given(text())
def test_the_text_of_a_secret_does_not_change(secret: str) -> None:
    assert decode_exactly(secret.encode(), "secret").encode() == secret.encode()


def test_a_secret_that_is_no_text_is_rejected_without_showing_it() -> None:
    with pytest.raises(TextError, match=r"^p\.txt: it is not valid UTF-8; save it"):
        decode_exactly(b"pas\xdf", "p.txt")


JSON = recursive(text(), lambda inner: lists(inner, min_size=1) | dictionaries(text(), inner, min_size=1))


@given(JSON)
def test_commas_behind_the_last_entry_do_not_count(value: object) -> None:
    written = json.dumps(value, ensure_ascii=False, indent=1)
    with_commas = "\n".join(
        line + "," if after.strip()[:1] in ("]", "}") and not line.endswith(("[", "{")) else line
        for line, after in zip(written.split("\n"), [*written.split("\n")[1:], ""], strict=True)
    )

    assert json.loads(without_last_commas(with_commas)) == value


def test_commas_are_taken_out_where_nobody_reads_them_as_text() -> None:
    assert without_last_commas('{"a": ",]\\",}", "b": [1, ],}') == '{"a": ",]\\",}", "b": [1  ] }'


def test_a_value_has_nothing_around_it_that_cannot_be_seen() -> None:
    assert clean_value("\ufeff \u00a0hvs.a b\u200b\r\n") == "hvs.a b"


def test_a_word_that_was_wrapped_is_one_word() -> None:
    assert one_word(" abc\r\n  def\u200b\n") == "abcdef"


def test_the_first_variable_that_holds_something_counts() -> None:
    environment = {"BAO_ADDR": " \n", "VAULT_ADDR": "http://a\r\n", "OTHER": "x"}

    assert variable(environment, "BAO_ADDR", "VAULT_ADDR", "OTHER") == ("VAULT_ADDR", "http://a")
    assert variable(environment, "BAO_ADDR", "NONE") == ("", "")


def test_a_variable_that_is_no_text_is_named() -> None:
    with pytest.raises(TextError, match=r"^VAULT_TOKEN: this variable is not UTF-8$"):
        variable({"VAULT_TOKEN": "hvs.\udcff"}, "VAULT_TOKEN")


def test_a_file_that_cannot_be_read_is_named(tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(b"x" * 11)

    with pytest.raises(TextError, match="none: No such file or directory"):
        read_file(tmp_path / "none")
    with pytest.raises(TextError, match="Is a directory"):
        read_file(tmp_path)
    with pytest.raises(TextError, match="large: larger than 10 bytes"):
        read_file(tmp_path / "large", bytes_max=10)


@pytest.mark.parametrize(
    ("texts", "shared"), [(["a/b"], "a/b"), (["a/bd", "a/b", "a/bc"], "a/b"), (["ab", "b"], ""), (["xab", "xac"], "xa")]
)
def test_a_common_prefix_is_one_of_characters(texts, shared):
    assert common_prefix(texts) == shared
