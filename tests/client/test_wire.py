"""Requests in one piece, and the ways in which a response can end."""

import http.client
import socket

import pytest

from conclave.client.wire import Response, encoded

OK = b"HTTP/1.1 200 OK\r\n"


def read(data):
    ours, theirs = socket.socketpair()
    with ours, theirs:
        theirs.sendall(data)
        theirs.shutdown(socket.SHUT_WR)
        return Response(ours, 200)


def test_a_request_has_its_host_and_length_but_no_login():
    data = encoded("PUT", "https://u:p@[::1]:8200/v1/a?b=c", {"x": "y"}, b"{}")

    assert data == b"PUT /v1/a?b=c HTTP/1.1\r\nhost: [::1]:8200\r\ncontent-length: 2\r\nx: y\r\n\r\n{}"


def test_a_header_with_a_line_break_is_rejected():
    with pytest.raises(ValueError, match="line break"):
        encoded("GET", "http://a/", {"x": "y\nz: 1"}, b"")


@pytest.mark.parametrize(
    ("data", "keeps_alive"),
    [
        (OK + b"Content-Length: 2\r\n\r\nab", True),
        (OK + b"Transfer-Encoding: chunked\r\n\r\n1\r\na\r\n1\r\nb\r\n0\r\n\r\n", True),
        (OK + b"Connection: close\r\nContent-Length: 2\r\n\r\nab", False),
        (OK + b"Content-Length: 2\r\nContent-Length: 2\r\n\r\nab", False),
        (OK + b"Content-Length: 2\r\n\r\nabcd", False),
        (b"HTTP/1.1 100 Continue\r\n\r\n" + OK + b"\r\nab", False),
    ],
)
def test_a_whole_response_is_read(data, keeps_alive):
    response = read(data)

    assert (response.status, response.body, response.keeps_alive) == (200, b"ab", keeps_alive)


@pytest.mark.parametrize(
    "data", [b"", OK, OK + b"Content-Length: 3\r\n\r\nab", b"SSH-2.0\r\n", OK + b"\r\n" + b"a" * 200]
)
def test_a_truncated_malformed_or_oversized_response_is_an_error(data):
    with pytest.raises(http.client.HTTPException):
        read(data)
