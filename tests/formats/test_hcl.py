"""The grammar by example, and no text that does more than be rejected."""

import json

import pytest
from hypothesis import example, given
from hypothesis.strategies import booleans, dictionaries, integers, lists, recursive, sampled_from, text

from conclave.formats.hcl import DEPTH_MAX, HclError, Item, Object, parse

CONFIG = """\
# where the data is
storage "raft" {
  path    = "/data"   // in the volume
  node_id = "a"
}

/* two
   lines */
listener "tcp" { address = "127.0.0.1:8200", tls_disable = true }
ui = false
max = 0x10
ratio = -1.5e2
names = ["a", "b",]
"""


def test_a_configuration_is_read_with_its_lines() -> None:
    body = parse(CONFIG).body

    assert [(item.key, item.labels, item.line) for item in body.items] == [
        ("storage", ("raft",), 2),
        ("listener", ("tcp",), 9),
        ("ui", (), 10),
        ("max", (), 11),
        ("ratio", (), 12),
        ("names", (), 13),
    ]


def test_values_keep_their_types() -> None:
    plain = parse(CONFIG).body.plain()

    assert plain == {
        "storage": {"raft": {"path": "/data", "node_id": "a"}},
        "listener": {"tcp": {"address": "127.0.0.1:8200", "tls_disable": True}},
        "ui": False,
        "max": 16,
        "ratio": -150.0,
        "names": ["a", "b"],
    }


@pytest.mark.parametrize(
    "text",
    [
        'path "a/*" { policy = "read" }',
        'path { "a/*" { policy = "read" } }',
        'path = { "a/*" = { policy = "read" } }',
        '{"path": {"a/*": {"policy": "read"}}}',
        '{"path": [{"a/*": {"policy": "read"}}]}',
        '{"path": [{"a/*": [{"policy": "read"}]}]}',
    ],
)
def test_a_labelled_block_can_be_written_in_several_ways(text: str) -> None:
    (block,) = parse(text).body.blocks("path")

    assert isinstance(block.value, Object)
    assert (block.labels, block.value.plain()) == (("a/*",), {"policy": "read"})


def test_blocks_reject_what_has_no_label() -> None:
    with pytest.raises(HclError, match=r"^p.hcl:2: 'path' must be a labelled block$"):
        parse('\npath = "x"').body.blocks("path", source="p.hcl")


def test_of_repeated_keys_the_last_counts() -> None:
    assert parse("a = 1\na = 2").body.get("a") == Item("a", (), 2, 2)


@pytest.mark.parametrize(
    ("text", "value"),
    [
        (r'"a\n\t\"\\"', 'a\n\t"\\'),
        (r'"\u00e9\x41\101\U0001F600"', "éAA😀"),
        (r'"\ud83d\ude00"', "😀"),
        ('"${var.x["y"]}/z $5"', '${var.x["y"]}/z $5'),
        ("<<EOF\none\n  two\nEOF", "one\n  two\n"),
        ("<<-EOF\n  one\n    two\n  EOF", "one\n  two\n"),
        ("<<EOF\nEOF", ""),
        ("<<-EOF\n    password: x\n  EOF", "  password: x\n"),
        ("<<-EOF\n    one\nEOF", "    one\n"),
        ("<<-EOF\n    one\n two\n  EOF", "    one\n two\n"),
        ("<<-EOF\n    one\n\n    two\n  EOF", "    one\n\n    two\n"),
        ("<<EOF\n  one\n  EOF", "  one\n  "),
        ("<<1E\none\n1E", "one\n"),
        ("-7", -7),
        ("[]", []),
        ("null", None),
    ],
)
def test_a_value_is_read_as_written(text: str, value: object) -> None:
    item = parse(f"key = {text}\nnext = 1").body.get("key")

    assert item is not None
    assert item.value == value


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("path x", "line 1: key 'path x' expected start of object ('{') or assignment ('=')"),
        ('\n\na = "b', "line 3: literal not terminated"),
        ("a = <<EOF\nb", "line 1: heredoc not terminated"),
        ("a = [1 2]", "line 1: error parsing list, expected comma or list end, got: 2"),
        ("a = [1", "line 1: error parsing list, expected comma or list end, got: EOF"),
        ("a {\n b = 1", "line 2: object expected closing RBRACE got: EOF"),
        ("a = read", "line 1: expected a value, found a word without quotation marks"),
        ("a = 1 }", "line 1: expected a key, found '}'"),
        ("{} {}", "line 1: unexpected '{'"),
        ("/* a", "line 1: comment not terminated"),
        ("a = ?", "line 1: illegal char '?'"),
        ("a = 1e999", "line 1: number too large: 1e999"),
        ("a = " + "9" * 5000, "line 1: number too large"),
        pytest.param("a = 0x" + "9" * 4000, "line 1: number too large", id="hexadecimal"),
        (r'a = "\q"', "line 1: illegal char escape"),
        (r'a = "\ud800"', "line 1: illegal char escape: half a surrogate pair"),
        ('a = "${b"', "line 1: expected terminating braces"),
        ('a "b" = 1', "line 1: key 'a b' expected start of object ('{')"),
    ],
)
def test_what_is_no_hcl_is_rejected_with_its_line(text: str, message: str) -> None:
    with pytest.raises(HclError) as rejection:
        parse(text)

    assert str(rejection.value) == message


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ('path "x" {\n capab }', (2, 8)),
        ('path "x" {\n capabilities = ["read" ', (2, 25)),
        ("a = \u201cb\u201d", (1, 5)),
        ('{\n "a": [1,\n 2 3]}', (3, 4)),
        (r'a = "bc\q"', (1, 9)),
    ],
)
def test_an_error_has_its_place(text: str, place: tuple[int, int]) -> None:
    with pytest.raises(HclError) as rejection:
        parse(text)

    assert (rejection.value.line, rejection.value.column) == place


CLEAN = 'path "a b" { # why\n  policy = "read" }\nui = [1, 2]\n'


@pytest.mark.parametrize(
    "text",
    [
        "\ufeff" + CLEAN,
        CLEAN.replace("\n", "\r\n"),
        CLEAN.replace("\n", "\r"),
        CLEAN.replace("  ", "\xa0\u2003").replace(" = ", "\u202f=\xa0"),
        CLEAN.replace("\n", "\n\ufeff"),
        '{"path": {"a b": {"policy": "read",},}, "ui": [1, 2,],}',
        '\xa0{"path":\r{"a b":\xa0{"policy": "read"}}, "ui": [1, 2]}',
    ],
)
def test_what_editors_leave_in_a_text_changes_nothing(text: str) -> None:
    assert parse(text).body.plain() == parse(CLEAN).body.plain()


def test_json_has_lines_too() -> None:
    body = parse('{\n "a": 1,\n "b": {\n  "c": 2}}').body

    assert [(item.key, item.line) for item in body.items] == [("a", 2), ("b", 3)]
    assert body.items[1].value.items[0].line == 4


def test_colons_for_equals_signs_are_rejected_where_that_is_asked_for() -> None:
    assert parse("a: 1").body.plain() == {"a": 1}
    with pytest.raises(HclError, match=r"^line 1: illegal char ':': use '=' before a value$"):
        parse("a: 1", allows_colons=False)


_SHORT = text(alphabet="ab-é", min_size=1, max_size=3)


@given(label=_SHORT, values=lists(_SHORT, max_size=3), gap=sampled_from([" ", "\n", " # c\n"]))
def test_the_most_common_blocks_are_read_as_all_others(label: str, values: list[str], gap: str) -> None:
    block = f'path "{label}" {{{gap}list = {json.dumps(values, ensure_ascii=False)}{gap}}}'

    (common,) = parse(block).body.items
    (other,) = parse(f"{block[:-1]} more = 1 }}").body.items  # with another assignment it is of another kind

    assert (common.key, common.labels, common.line) == (other.key, other.labels, other.line)
    assert common.value.items[0] == other.value.items[0]


def test_an_error_names_its_file() -> None:
    with pytest.raises(HclError, match=r"^conclave\.hcl:2: "):
        parse("a = 1\nb", "conclave.hcl")


@pytest.mark.parametrize("opening", ["[", "{ b = "])
def test_deep_nesting_is_rejected(opening: str) -> None:
    with pytest.raises(HclError, match=f"nested deeper than {DEPTH_MAX}"):
        parse("a = " + opening * 10_000)


@given(text())
@example("a = \ud800")
@example('a = "\ud800"')
@example("a=0_1")
def test_no_text_raises_anything_but_hcl_error(source: str) -> None:
    try:
        parse(source)
    except HclError:
        return


@given(text(alphabet='ab{}[]=:,"\\$<-E\n\t #/*01.ex'))
def test_no_text_of_the_grammars_own_characters_raises_anything_but_hcl_error(source: str) -> None:
    try:
        parse(source)
    except HclError:
        return


_JSON = recursive(
    booleans() | integers() | text(), lambda inner: lists(inner, max_size=4) | dictionaries(text(), inner, max_size=4)
)


@given(dictionaries(text(), _JSON, max_size=4))
def test_json_reads_as_json(value: dict[str, object]) -> None:
    assert parse(json.dumps(value)).body.plain() == value


@pytest.mark.parametrize(
    "text",
    [
        "a=1," * 100,
        "a = [" + "1," * 100 + "]",
        "a = [" + '"",' * 1000 + "]",
        'a = "' + "\\n" * 200 + '"',
        "a=<<E\nE\n" * 30,
        "#\n" * 5000,
        'path "a" { capabilities = ["read"] }' * 30,
        '{"path": {' + '"a": {"capabilities": ["read"]},' * 30 + "}}",
    ],
    ids=range(8),
)
def test_every_kind_of_work_counts_towards_the_limit(text: str) -> None:
    parse(text)

    with pytest.raises(HclError, match="more than 100 words and signs"):
        parse(text, tokens_max=100)
