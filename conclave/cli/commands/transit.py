"""`transit import` and `transit import-version`: send an existing key to a transit engine.

The key must never be readable in a request. So the command *wraps* it: it encrypts the key with a new AES key, and that AES
key with the mount's public RSA key, the *wrapping key*. `engines/transit/imports.py` is the server's side.
"""

import base64
import os

from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from conclave.cli.command import ANY_NUMBER, Call, command, doing
from conclave.cli.output import show_warnings
from conclave.cli.values import parse_data, text_or_file
from conclave.client.errors import EXIT_OK, ServerError, UsageError
from conclave.crypto.key_wrapping import wrap_key
from conclave.formats import pem
from conclave.formats.text import one_word


@command("transit import [options] PATH KEY [K=V...]", arguments=(2, ANY_NUMBER))
def import_key(call: Call) -> int:
    """Import a key into a transit engine.

    KEY is base64 of a symmetric key or of PKCS #8, or a private key in PEM. "@file" reads it from a file, "-" from stdin. The
    pairs are settings of the new key.

    $ conclave transit import transit/keys/signer @key.pem type=rsa-2048
    """
    return _import(call, "import")


@command("transit import-version [options] PATH KEY [K=V...]", arguments=(2, ANY_NUMBER))
def import_version(call: Call) -> int:
    """Import a new version of an imported key.

    KEY has the same forms as for "transit import".

    $ conclave transit import-version transit/keys/signer @next.pem
    """
    return _import(call, "import_version")


def _import(call: Call, endpoint: str) -> int:
    path = call.path_argument()
    mount, _, name = path.rpartition("/keys/")
    if not mount or "/" in name:
        raise UsageError("expected transit path and key name in the form :path:/keys/:name:")
    key = _material(text_or_file(call.argument(1), call.stdin))
    fields = parse_data(call.arguments[2:], call.stdin, call.warn)
    if str(fields.get("hash_function", "SHA256")).upper() != "SHA256":
        raise UsageError("this command wraps keys with hash_function=SHA256")
    call.out("Retrieving wrapping key.")
    wrapping_key = _wrapping_key(call, mount)
    call.out("Wrapping source key with ephemeral key.\nEncrypting ephemeral key with wrapping key.")
    wrapped = wrap_key(key, wrapping_key, hashes.SHA256(), os.urandom)
    call.out("Submitting wrapped key.")
    with doing("failed to call import"):
        response = call.client.write(f"{path}/{endpoint}", fields | {"ciphertext": base64.b64encode(wrapped).decode()})
    show_warnings(call, response.warnings if response else None)
    call.out("Success!")
    return EXIT_OK


def _material(text: str) -> bytes:
    if "-----BEGIN" in text:
        _begin_line, *base64_lines, _end_line = pem.private_key(text.encode(), "the key").splitlines()
        text = "".join(base64_lines)
    try:
        key = base64.b64decode(one_word(text), validate=True)
    except ValueError:
        raise UsageError("error base64 decoding source key material; write @FILE for a file") from None
    if not key:
        raise UsageError("the key is empty")
    return key


def _wrapping_key(call: Call, mount: str) -> rsa.RSAPublicKey:
    with doing("failed to fetch wrapping key"):
        # With -wrap-ttl, the server would return a response-wrapping token instead of the public key.
        response = call.client.replaced(wrap_ttl="").read(f"{mount}/wrapping_key")
    text = (response.data or {}).get("public_key") if response else None
    key = serialization.load_pem_public_key(text.encode()) if text else None
    if not isinstance(key, rsa.RSAPublicKey):
        raise ServerError(f"failed to fetch wrapping key: no transit engine is mounted at {mount}/")
    return key
