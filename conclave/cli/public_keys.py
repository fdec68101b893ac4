"""Reads the files of PGP public keys that flags name, into the form that all servers accept: Base64 of the binary key."""

lazy import base64
lazy from pathlib import Path

from conclave.client.errors import CommandError, UsageError
from conclave.formats.text import clean_value, read_file
lazy from conclave.crypto.pgp.keys import PgpError, binary_key


def public_keys(names: str) -> list[str]:
    """Read a comma-separated list of files. A name may start with "@", which is ignored.

    Raises:
        CommandError, TextError: a file cannot be read, or has no public key. A private key is never sent.
    """
    file_names = (clean_value(part).removeprefix("@") for part in names.split(","))
    return [_read(name) for name in file_names if name]


def public_key(name: str) -> str:
    """Read one file; return "" if none is named. Errors as for `public_keys`."""
    keys = public_keys(name)
    if len(keys) > 1:
        raise UsageError("a token is encrypted with one PGP key; name only one file")
    return keys[0] if keys else ""


def _read(name: str) -> str:
    if name.startswith("keybase:"):
        raise CommandError(f"{name}: keys are not fetched from Keybase; save the key in a file, and name that")
    try:
        return base64.b64encode(binary_key(read_file(Path(name)))).decode()
    except PgpError as error:
        raise CommandError(f"cannot use the public key {name}: {error}") from error
