"""A server with an ssh engine that has an issuer."""

from collections.abc import Iterator

import pytest

from tests.clients import Client, client


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as opened:
        opened.write("sys/mounts/ssh", {"type": "ssh"})
        opened.write("ssh/config/ca", {"key_type": "ed25519", "issuer_name": "first"})
        yield opened
