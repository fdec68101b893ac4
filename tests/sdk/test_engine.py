"""What the engine contract rejects while an engine is being declared, instead of at its first request."""

from typing import Any

import pytest
from msgspec import Struct

from conclave.sdk.engine import Context, Response, operation


class Fields(Struct):
    """Some fields."""

    name: str = ""


async def waits(self: object, ctx: Context) -> Response:
    """Answer later."""
    del self, ctx
    return Response()


def takes_a_name(self: object, ctx: Context, name: str) -> Response:
    """Answer by name."""
    del self, ctx, name
    return Response()


def takes_fields(self: object, ctx: Context, body: Fields) -> Response:
    """Answer by fields."""
    del self, ctx, body
    return Response()


@pytest.mark.parametrize("kind", ["read", "list", "scan"])
def test_a_coroutine_function_that_reads_has_to_say_that_it_writes(kind: str) -> None:
    declared: dict[str, Any] = {kind: True}

    with pytest.raises(TypeError, match=rf"waits, {kind} of 'x': a coroutine function .* needs writes=True"):
        operation("x", **declared)(waits)

    assert operation("x", writes=True, **declared)(waits) is waits


@pytest.mark.parametrize(
    "more", [{"writes": False}, {"only_creates": True}, {"is_local": True, "authenticated": False}]
)
def test_a_coroutine_function_cannot_be_declared_as_what_is_answered_at_once(more: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match="a coroutine function"):
        operation("x", update=True, **more)(waits)


@pytest.mark.parametrize("more", [{"is_local": True}, {"while_sealed": True, "authenticated": False}])
def test_a_coroutine_function_about_one_node_may_read(more: dict[str, Any]) -> None:
    assert operation("x", read=True, **more)(waits) is waits


@pytest.mark.parametrize(
    ("pattern", "fields", "handler"),
    [("{name}", True, waits), ("x", True, takes_a_name), ("x", True, takes_fields), ("x", Fields, waits)],
)
def test_a_method_has_to_take_what_its_declaration_gives(pattern: str, fields: Any, handler: Any) -> None:
    with pytest.raises(TypeError, match="the method takes"):
        operation(pattern, update=fields)(handler)
