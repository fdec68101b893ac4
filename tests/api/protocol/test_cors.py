"""CORS, as a browser sees it."""

from collections.abc import Callable
from typing import Any

import pytest

from conclave.core.state.http_settings import CorsRules, HttpRules

RULES = CorsRules(("http://a.example",), ("Content-Type", "X-My"))


def ask(serve: Callable[..., Any], request: bytes, rules: CorsRules | None = RULES) -> bytes:
    """Return the response to a request, its headers in lower case, the listener having these rules."""

    async def scenario(served: Any) -> bytes:
        http_rules: HttpRules = served.listeners._listeners[0]._context.rules
        http_rules.cors = rules
        async with served.connect() as client:
            client.send(request)
            return bytes(await client.receive())

    return bytes(serve(scenario))


def read(*fields: bytes, method: bytes = b"GET") -> bytes:
    return b"\r\n".join([method + b" /v1/kv/a HTTP/1.1", b"Host: a", *fields, b"", b""])


def test_an_allowed_page_may_read_the_response(serve: Callable[..., Any]) -> None:
    response = ask(serve, read(b"Origin: http://a.example"))

    assert response.startswith(b"HTTP/1.1 200 ")
    assert b"access-control-allow-origin: http://a.example\r\nvary: Origin\r\n" in response


def test_another_page_is_rejected(serve: Callable[..., Any]) -> None:
    response = ask(serve, read(b"Origin: http://b.example"))

    assert response.startswith(b"HTTP/1.1 403 ")
    assert response.endswith(b'{"errors":["origin not allowed"]}\n')


def test_the_star_allows_every_page(serve: Callable[..., Any]) -> None:
    response = ask(serve, read(b"Origin: http://b.example"), CorsRules(("*",), (), allow_credentials=True))

    assert b"access-control-allow-origin: http://b.example\r\n" in response
    assert b"access-control-allow-credentials: true\r\n" in response


def test_clients_without_an_origin_notice_nothing(serve: Callable[..., Any]) -> None:
    assert b"access-control" not in ask(serve, read())


def test_nothing_is_said_to_pages_while_cors_is_off(serve: Callable[..., Any]) -> None:
    assert b"access-control" not in ask(serve, read(b"Origin: http://a.example"), None)


@pytest.mark.parametrize("method", [b"LIST", b"PATCH"])
def test_a_browser_that_asks_beforehand_learns_what_it_may_send(serve: Callable[..., Any], method: bytes) -> None:
    preflight = read(b"Origin: http://a.example", b"Access-Control-Request-Method: " + method, method=b"OPTIONS")

    response = ask(serve, preflight)

    assert response.startswith(b"HTTP/1.1 200 ")
    assert b"access-control-allow-headers: Content-Type,X-My,Last-Event-ID\r\n" in response
    assert b"access-control-allow-methods: DELETE,GET,OPTIONS,POST,PUT,PATCH,LIST,SCAN\r\n" in response
    assert b"access-control-max-age: 300\r\n" in response


def test_a_browser_that_asks_for_another_method_is_rejected(serve: Callable[..., Any]) -> None:
    preflight = read(b"Origin: http://a.example", b"Access-Control-Request-Method: FROB", method=b"OPTIONS")

    assert ask(serve, preflight).startswith(b"HTTP/1.1 405 ")
