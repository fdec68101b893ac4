"""Engines read the request headers that their mounts let through, and answer with a status and headers of their own."""

from collections.abc import Iterator

import pytest

from conclave.sdk.engine import Engine, MountContext, Response, operation
from tests.clients import Client, client


class Orders(Engine):
    """Answers like an API of its own."""

    type = "orders"

    @operation("new", update=True)
    def order(self, ctx: MountContext) -> Response:
        """Take an order."""
        headers = {"Location": "/orders/1", "X-Inner": "secret"}
        return Response({name: list(values) for name, values in ctx.headers.items()}, status=201, headers=headers)


@pytest.fixture
def vault() -> Iterator[Client]:
    with client({"orders": Orders()}) as vault:
        vault.write("sys/mounts/orders", {"type": "orders"})
        yield vault


def order(vault: Client) -> Response:
    sent = {"x-client": ["a", "b"], "authorization": [f"Bearer {vault.fake.root}", "Basic x"], "x-other": ["c"]}
    response = vault.write("orders/new", passed_headers=sent)
    assert isinstance(response, Response)
    return response


def test_no_header_passes_unless_the_mount_says_so(vault: Client) -> None:
    response = order(vault)

    assert (response.status, response.data, response.headers) == (201, {}, {})
    assert vault.fake.vault.http_rules.passed_headers == {"authorization", "x-vault-mfa"}


def test_headers_pass_that_the_mount_names(vault: Client) -> None:
    tuning = {"passthrough_request_headers": ["X-Client", "Authorization"], "allowed_response_headers": ["location"]}
    vault.write("sys/mounts/orders/tune", tuning)

    response = order(vault)

    assert response.data == {"x-client": ["a", "b"], "authorization": ["Basic x"]}
    assert response.headers == {"Location": "/orders/1"}
    assert vault.fake.vault.http_rules.passed_headers == {"x-client", "authorization", "x-vault-mfa"}
