"""Which bodies of requests are accepted, and which are rejected on arrival."""

import json

import pytest
from hypothesis import given
from hypothesis.strategies import binary, dictionaries, integers, lists, recursive, text

from conclave.sdk.body_check import COUNTED_BYTES_MIN, DEPTH_MAX, VALUES_MAX, ValueCount, check_body, is_too_deep
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import canonical_json, decode_as_sent
from tests.clients import client, rejection

JSON = recursive(
    integers() | text(), lambda inner: lists(inner, max_size=3) | dictionaries(text(), inner, max_size=3), max_leaves=9
)


@pytest.mark.parametrize(("content", "depth"), [(b"1", 0), (b'{"a": [[], [1]]}', 3), (rb'["[[\"[", "\\", [], "]"]', 2)])
def test_the_depth_omits_brackets_in_strings(content, depth):
    assert is_too_deep(content, depth - 1)
    assert not is_too_deep(content, depth)


@pytest.mark.parametrize("body", [b"", b" \r\n\t", b"null", b" null ", b"\xef\xbb\xbf"])
def test_nothing_is_nothing(body: bytes) -> None:
    assert check_body(body) == b""


@pytest.mark.parametrize("body", [b'{"a":"b"}', b'{"a":1e999}', b'{"a":1,"a":2}', b'{"a":"\\ud83d\\ude00"}'])
def test_an_object_is_taken_as_it_is(body: bytes) -> None:
    assert check_body(body) == body


@pytest.mark.parametrize("body", [b'\xef\xbb\xbf{"a":"b"}', b'{"a":"b"}\n', b' {"a":"b"}\r\n\t '])
def test_what_stands_around_the_object_does_not_count(body: bytes) -> None:
    assert check_body(body) == b'{"a":"b"}'


@pytest.mark.parametrize(
    ("body", "problem"),
    [
        (b'{"a":1} {}', "invalid character '{' after top-level value"),
        (b'{"user":"joe"},"password":"x"}', "invalid character ',' after top-level value"),
        (b'{"a":"b"}\0', "invalid character '\\x00' after top-level value"),
        (b"null {}", "invalid character '{' after top-level value"),
        (b"[1]", "cannot unmarshal array into Go value"),
        (b'"x"', "cannot unmarshal string into Go value"),
        (b"5", "cannot unmarshal number into Go value"),
        (b'{"a":"\xe9"}', "byte 7 is not UTF-8"),
        (b'{"a":"\xed\xa0\x80"}', "byte 7 is not UTF-8"),
        ('{"a":"b"}'.encode("utf-16"), "it is UTF-16, not UTF-8"),
        (b'{"a":"\\ud800"}', "half a surrogate pair in a string"),
        (b'{"a":"\\udc00x"}', "half a surrogate pair in a string"),
        (b'{"a":NaN}', "invalid character 'N' looking for beginning of value"),
        (b"a=1", "invalid character 'a' looking for beginning of value"),
        (b"\x1f\x8b\x08", "byte 2 is not UTF-8"),
    ],
)
def test_what_a_reader_might_take_for_something_else_is_rejected(body: bytes, problem: str) -> None:
    with pytest.raises(InvalidRequest, match="failed to decode JSON input: ") as rejected:
        check_body(body)

    assert problem in rejected.value.messages[0]


@given(binary(max_size=40))
def test_what_passes_can_be_read_by_everything_behind(body: bytes) -> None:
    try:
        checked = check_body(b'{"a":' + body + b"}")
    except InvalidRequest:
        return
    assert isinstance(decode_as_sent(checked), dict)
    assert json.loads(canonical_json(checked)) == json.loads(checked)


@given(value=JSON, step=integers(1, 30))
def test_values_are_counted_alike_in_any_pieces(value: object, step: int) -> None:
    body = json.dumps({"a": value}).encode()
    whole, pieces = ValueCount(), ValueCount()

    whole.take(body)
    for start in range(0, len(body), step):
        pieces.take(body[start : start + step])

    assert pieces._values == whole._values
    assert pieces._depth == whole._depth == 0


@pytest.mark.parametrize(
    "body",
    [
        json.dumps(
            {
                "batch_input": [
                    dict.fromkeys(
                        ["plaintext", "context", "nonce", "key_version", "reference", "associated_data"], "eA=="
                    )
                ]
                * 10_000
            }
        ),
        json.dumps({"data": {"csv": "a,b,[c]" * 150_000}}),
        json.dumps({"data": {"text": '\\",{' * 150_000}}),
    ],
    ids=["a batch of 10,000 items", "a table as text", "JSON as text"],
)
def test_what_people_send_is_taken(body: str) -> None:
    assert check_body(body.encode()) == body.encode()


@pytest.mark.parametrize("item", [b"[]", b"0", b'""', b"{}"])
def test_too_many_values_are_rejected_before_they_are_decoded(item: bytes) -> None:
    with pytest.raises(InvalidRequest, match=f"high complexity: a request may have {VALUES_MAX} values"):
        check_body(b'{"role_id":[' + (item + b",") * VALUES_MAX + item + b"]}")


@pytest.mark.parametrize("opening", [b"[", b'{"a":'])
@pytest.mark.parametrize("depth", [DEPTH_MAX, COUNTED_BYTES_MIN])
def test_deep_nesting_is_rejected(opening: bytes, depth: int) -> None:
    with pytest.raises(InvalidRequest, match=f"exceeded max depth of {DEPTH_MAX}"):
        check_body(b'{"a":' + opening * depth)


def test_a_list_in_one_text_has_the_same_limit() -> None:
    with client() as vault:
        assert f"at most {VALUES_MAX} entries" in rejection(
            vault.write("sys/capabilities-self", {"paths": "a," * VALUES_MAX})
        )


@pytest.mark.parametrize("mark", [b'"', b"]", b"}"])
def test_malformed_text_without_values_is_rejected_while_it_arrives(mark: bytes) -> None:
    with pytest.raises(InvalidRequest, match="high complexity"):
        ValueCount().take(b'{"a":' + mark * 5 * VALUES_MAX)


def test_the_most_values_may_all_be_strings_with_keys() -> None:
    body = json.dumps({f"{number}": "" for number in range(VALUES_MAX)}).encode()

    assert check_body(body) == body


def test_the_digits_of_all_numbers_are_limited() -> None:
    assert check_body(b'{"a":"%b"}' % (b"1" * 4_000_000))
    with pytest.raises(InvalidRequest, match="3000000 digits"):
        check_body(b'{"a":[%b]}' % b",".join([b"1" * 4000] * 1000))
