"""The additional headers of pages below /ui/."""

from collections.abc import Callable
from typing import Any

import pytest

PAGE = b"GET /ui/vault HTTP/1.1\r\nHost: a\r\n\r\n"


def ask(serve: Callable[..., Any], request: bytes, **settings: Any) -> bytes:
    """Return the response where an operator has set two headers of the interface."""

    async def scenario(served: Any) -> bytes:
        rules = served.listeners._listeners[0]._context.rules
        rules.ui_headers = {"X-Own": ["a", "b"], "Strict-Transport-Security": ["max-age=1"]}
        async with served.connect() as client:
            client.send(request)
            return bytes(await client.receive())

    return bytes(serve(scenario, **settings))


def test_a_page_has_the_headers_of_the_interface_in_place_of_ours(serve: Callable[..., Any]) -> None:
    response = ask(serve, PAGE)

    assert b"x-own: a\r\nx-own: b\r\n" in response
    assert response.count(b"strict-transport-security: ") == 1
    assert b"strict-transport-security: max-age=1\r\n" in response


@pytest.mark.parametrize("path", [b"/v1/sys/metrics", b"/", b"/uix"])
def test_other_responses_do_not_have_them(serve: Callable[..., Any], path: bytes) -> None:
    assert b"x-own" not in ask(serve, PAGE.replace(b"/ui/vault", path))


def test_headers_of_the_listener_come_first(serve: Callable[..., Any]) -> None:
    response = ask(serve, PAGE, response_headers={"4xx": {"X-Own": "c"}})

    assert b"x-own: c\r\n" in response
    assert b"x-own: a" not in response
