"""`conclave transit import` sends a key that only the owner of the wrapping key can read."""

import base64

import pytest
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.keywrap import aes_key_unwrap_with_padding

from conclave.engines.transit.primitives import public_text
from tests.cli.conftest import Shell

WRAPPING_KEY = rsa.generate_private_key(65537, 2048)


@pytest.mark.parametrize("name", ["import", "import-version"])
@pytest.mark.parametrize(
    "text", ["dGhl\r\nIGtleQ==\r\n", "-----BEGIN PRIVATE KEY-----\ndGhlIGtleQ==\n-----END PRIVATE KEY-----"]
)
def test_the_key_is_wrapped_for_its_mount(shell: Shell, name: str, text: str) -> None:
    shell.server.respond(
        "GET /v1/a/b/wrapping_key", body={"data": {"public_key": public_text(WRAPPING_KEY.public_key())}}
    )
    shell.server.respond(f"PUT /v1/a/b/keys/k/{name.replace('-', '_')}", 204)

    done = shell("transit", name, "a/b/keys/k", "-", "type=hmac", stdin=text)

    sent = shell.server.seen[-1].body
    wrapped = base64.b64decode(sent["ciphertext"])
    ephemeral = WRAPPING_KEY.decrypt(wrapped[:256], padding.OAEP(padding.MGF1(SHA256()), SHA256(), None))
    assert (done.code, sent["type"], aes_key_unwrap_with_padding(ephemeral, wrapped[256:])) == (0, "hmac", b"the key")


@pytest.mark.parametrize(
    ("path", "key", "code", "message"),
    [
        ("transit/k", "AAAA", 1, "in the form"),
        ("t/keys/k", "key.pem", 1, "@FILE"),
        ("t/keys/k", "AAAA", 2, "no transit"),
    ],
)
def test_a_mistake_is_named(shell: Shell, path: str, key: str, code: int, message: str) -> None:
    done = shell("transit", "import", path, key)

    assert done.code == code
    assert message in done.err
