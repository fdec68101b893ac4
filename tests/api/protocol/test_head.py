"""What is read as the head of a request, and that httptools reads the same; every doubt is rejected."""

from typing import Any

import httptools
import pytest
from hypothesis import given
from hypothesis.strategies import binary, builds, lists, sampled_from, text, tuples
from msgspec import structs

from conclave.api.protocol.body import Body
from conclave.api.protocol.head import CHUNKED, HEAD_BYTES_MAX, Fault, Head, read_head

SIMPLE = b"GET /v1/secret/data/app?version=1 HTTP/1.1\r\nHost: a\r\nX-Vault-Token:  t \r\n\r\n"


class Judge:
    """Collects what httptools says of some bytes."""

    def __init__(self) -> None:
        self.url = b""
        self.headers: list[tuple[bytes, bytes]] = []
        self.body = b""
        self.is_complete = False

    def on_url(self, url: bytes) -> None:
        self.url += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self.headers.append((name.lower(), value.strip(b" \t")))

    def on_body(self, body: bytes) -> None:
        self.body += body

    def on_message_complete(self) -> None:
        self.is_complete = True


names = sampled_from(
    [b"X-Vault-Token", b"Content-Length", b"Transfer-Encoding", b"Connection", b"X", b"x-Y", b"Ex pect"]
)
values = sampled_from(
    [b"a", b"3", b"0", b"-1", b"chunked", b"close", b"keep-alive", b" x ", b"", b"a\tb", b"\xff", b"a\x00"]
) | binary(max_size=6)
targets = sampled_from(
    [b"/", b"/v1/a", b"/v1/a?b=c", b"/v1/a%20?", b"/v1/?x", b"//", b"/v1/a#b", b"/\x7f", b"v1"]
) | builds(lambda tail: b"/v1/" + tail.encode(), text(max_size=8))
heads = builds(
    lambda method, target, version, fields: (
        method
        + b" "
        + target
        + b" HTTP/"
        + version
        + b"\r\nHost: a\r\n"
        + b"".join(b"%b: %b\r\n" % f for f in fields)
        + b"\r\n"
    ),
    sampled_from([b"GET", b"POST", b"PUT", b"DELETE", b"PATCH", b"HEAD"]),
    targets,
    sampled_from([b"1.1", b"1.1", b"1.1", b"1.0", b"2.0"]),
    lists(tuples(names, values), max_size=4),
)


@given(head=heads, body=sampled_from([b"", b"abc", b"0\r\n\r\n", b"3\r\nabc\r\n0\r\n\r\n", b"GET / HTTP/1.1\r\n\r\n"]))
def test_httptools_agrees_with_whatever_is_read(head: bytes, body: bytes) -> None:
    data = head + body
    read = read_head(data)
    if not isinstance(read, Head) or any(byte > 127 for byte in read.path + read.query):
        return  # httptools takes ASCII targets only; the percent-decoder checks the rest
    framed = Body(read.headers.body_bytes)
    taken = b"" if framed.is_complete else framed.take(data[read.length :])
    if not framed.is_complete:
        return
    judge: Any = Judge()
    parser = httptools.HttpRequestParser(judge)

    parser.feed_data(data[: len(data) - len(framed.rest)] if read.headers.body_bytes else data[: read.length])

    assert judge.is_complete
    assert parser.get_method() == read.method
    path, _, query = judge.url.partition(b"?")
    assert (path, query) == (read.path, read.query)
    assert {name: value for name, value in reversed(judge.headers) if name != b"connection"} == {
        name: value for name, value in read.headers.values.items() if name != b"connection"
    }
    assert judge.body == taken
    assert parser.should_keep_alive() is not read.headers.is_last


@given(data=binary(max_size=200))
def test_any_bytes_have_a_verdict(data: bytes) -> None:
    read_head(b"G" + data)


@pytest.mark.parametrize("length", range(1, len(SIMPLE)))
def test_a_part_of_a_head_is_waited_for(length: int) -> None:
    assert read_head(SIMPLE[:length]) is None


def test_the_same_header_block_is_not_read_twice() -> None:
    first = read_head(SIMPLE)
    assert isinstance(first, Head)

    second = read_head(SIMPLE.replace(b"/app", b"/other"), first.headers)

    assert isinstance(second, Head)
    assert second.headers is first.headers
    assert second.path == b"/v1/secret/data/other"


def test_a_block_of_another_version_is_another_block() -> None:
    first = read_head(SIMPLE)
    assert isinstance(first, Head)

    second = read_head(SIMPLE.replace(b"HTTP/1.1", b"HTTP/1.0"), first.headers)

    assert isinstance(second, Head)
    assert second.headers.is_last


@pytest.mark.parametrize(
    ("line", "path", "query"),
    [
        (b"LIST /v1/a HTTP/1.0", b"/v1/a", b""),
        (b"GET http://other:8200/v1/a?b=c HTTP/1.1", b"/v1/a", b"b=c"),
        (b"GET http://other HTTP/1.1", b"/", b""),
        (b"GET /v1/a#b?c=d HTTP/1.1", b"/v1/a#b", b"c=d"),
        (b"OPTIONS * HTTP/1.1", b"*", b""),
    ],
)
def test_every_form_of_a_target_is_read(line: bytes, path: bytes, query: bytes) -> None:
    head = read_head(line + b"\r\nHost: a\r\n\r\n")

    assert isinstance(head, Head)
    assert (head.path, head.query) == (path, query)


def test_empty_lines_before_a_request_do_not_count() -> None:
    head = read_head(b"\r\n\r\n" + SIMPLE + b"GET")

    assert isinstance(head, Head)
    assert head.length == len(SIMPLE) + 4


@pytest.mark.parametrize(
    ("fields", "body_bytes"),
    [
        (b"", 0),
        (b"Content-Length: 7\r\n", 7),
        (b"Transfer-Encoding: Chunked\r\n", CHUNKED),
        (b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nContent-Length: 7\r\n", 7),
    ],
)
def test_the_length_of_a_body_is_known_from_its_head(fields: bytes, body_bytes: int) -> None:
    head = read_head(b"POST /v1/a HTTP/1.1\r\nHost: a\r\n" + fields + b"\r\n")

    assert isinstance(head, Head)
    assert head.headers.body_bytes == body_bytes


@pytest.mark.parametrize(
    ("version", "fields", "is_last"),
    [
        (b"1.1", b"", False),
        (b"1.1", b"Connection: x, CLOSE\r\n", True),
        (b"1.1", b"Connection: keep-alive\r\nConnection: close\r\n", True),
        (b"1.0", b"", True),
        (b"1.0", b"Connection: Keep-Alive\r\n", False),
    ],
)
def test_a_connection_ends_as_all_of_its_options_say(version: bytes, fields: bytes, is_last: bool) -> None:
    head = read_head(b"GET /v1/a HTTP/" + version + b"\r\nHost: a\r\n" + fields + b"\r\n")

    assert isinstance(head, Head)
    assert head.headers.is_last is is_last


@pytest.mark.parametrize(
    ("head", "status"),
    [
        (b"POST /v1/a HTTP/1.1\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nHost: a\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a b\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a/b\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\nContent-Length: 1\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nContent-Length: +1\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nContent-Length: 1, 1\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: xchunked\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: gzip, chunked\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: x\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.0\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nX : a\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nX: a\r\n b\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nX: a\x00\r\n\r\n", 400),
        (b"POST /v1/a HTTP/1.1\r\nHost: a\r\nExpect: tea\r\n\r\n", 417),
        (b"GET /v1/a HTTP/1.1\nHost: a\n\n", 400),
        (b"GET /v1/a HTTP/1.1\r\nHost: a\n\n", 400),
        (b"GET /v1/a\r\n\r\n", 400),
        (b"GET v1/a HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        (b"GET /v1/a b HTTP/1.1\r\nHost: a\r\n\r\n", 400),
        (b"GET /v1/a HTTP/2.0\r\nHost: a\r\n\r\n", 505),
        (b"PRI * HTTP/2.0\r\n\r\n", 505),
        (b"\x16\x03\x01", 400),
        (b"GET /v1/a HTTP/1.1\r\nX: " + b"a" * HEAD_BYTES_MAX, 431),
        (b"GET /" + b"a" * HEAD_BYTES_MAX, 431),
    ],
)
def test_what_a_proxy_might_read_differently_is_rejected_at_once(head: bytes, status: int) -> None:
    fault = read_head(head)

    assert isinstance(fault, Fault)
    assert fault.status == status


def test_every_value_of_a_repeated_header_can_be_had() -> None:
    head = read_head(b"GET /v1/a HTTP/1.1\r\nHost: a\r\nX-A: 1\r\nx-a:2 \r\n\r\n")

    assert isinstance(head, Head)
    assert head.headers.values[b"x-a"] == b"1"
    assert head.headers.all(b"x-a") == [b"1", b"2"]
    assert head.headers.decoded(["x-a", "x-b"]) == {"x-a": ["1", "2"]}


@pytest.mark.parametrize("before", [b"0", b"5", b"05", b"123"])
@pytest.mark.parametrize(
    "length",
    [b"0", b"7", b"07", b"4567", b"7x", b"", b"9" * 19, b"7\r\nContent-Length: 7", b"7\r\nTransfer-Encoding: chunked"],
)
def test_the_previous_length_does_not_change_how_a_head_is_read(before: bytes, length: bytes) -> None:
    form = b"PUT /v1/a HTTP/1.1\r\nHost: a\r\nContent-Length: %b\r\nExpect: 100-continue\r\nX-Vault-Token: t\r\n\r\n"
    previous, sent = read_head(form % before), form % length
    assert isinstance(previous, Head)

    for received in (sent, sent[:-1], sent.replace(b": t", b": u"), sent.replace(b": a", b": b")):
        assert read_after(previous, received) == read_head(received)


@pytest.mark.parametrize(
    "earlier", [b"", b"X-VAULT-TOKEN: first\r\n", b"X-Vault-Token: t\r\n", b"A: X-Vault-Token: t\r\n"]
)
@pytest.mark.parametrize("token", [b"u", b"longer", b"", b"u ", b"\xff", b"u\n", b"u\r\n", b"u\r\nContent-Length: 7"])
def test_the_previous_token_does_not_change_how_a_head_is_read(earlier: bytes, token: bytes) -> None:
    form = b"GET /v1/a HTTP/1.1\r\n" + earlier + b"X-Vault-Token: %b\r\nHost: a\r\n\r\n"
    previous, sent = read_head(form % b"t"), form % token
    assert isinstance(previous, Head)

    for received in (sent, sent[:-1], sent.replace(b": a", b": b"), sent.replace(b"1.1", b"1.0")):
        assert read_after(previous, received) == read_head(received)


def read_after(previous: Head, received: bytes) -> Head | Fault | None:
    head = read_head(received, previous.headers)
    if isinstance(head, Head) and head.new_token:
        return structs.replace(head, headers=head.own_headers(), new_token=b"")
    return head
