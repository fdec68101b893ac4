"""Reads the key shares of the Vault or OpenBao that is imported, and combines them into the seal that opens its snapshot.

People save shares in many forms, so `read_shares` accepts several. No message may quote a share. So each share has a *place*,
such as "line 3" or "entry 2", by which messages name it.
"""

import json
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final, override

from conclave.core.seal.shares import parse_share
from conclave.formats.text import TextError, clean_value, decode_text, plain_lines, read_file, without_last_commas
from conclave.migration.errors import Unreadable
from conclave.migration.keys import Blob, Seal, aes_gcm_open
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier import shamir
from conclave.storage.barrier.keyring import KEY_BYTES, NONCE_BYTES
from conclave.storage.errors import InvalidShares

_LABEL: Final = re.compile(r"(unseal|recovery)?\s*key\s*\d+\s*:", re.IGNORECASE)
"""Starts the lines with shares in the output of `operator init` and `operator rekey`."""
_COLOUR: Final = re.compile(r"\x1b\[[0-9;]*m")
_UNSEAL_FIELDS: Final = ("unseal_keys_b64", "unseal_keys_hex", "keys_base64", "keys", "key_shares")
"""Of `operator init -format=json`, of `sys/init`, and of a new namespace."""
_RECOVERY_FIELDS: Final = ("recovery_keys_b64", "recovery_keys_hex", "recovery_keys_base64", "recovery_keys")
_RECOVERY_KEYS: Final = "these are recovery keys, which open no snapshot; pass the old seal block with -seal-config"
_PGP_BYTES_MIN: Final = 100
"""A value of this length or more is probably a share that is encrypted with PGP."""


class ShareSeal(Seal):
    """The seal of a server or a namespace with key shares.

    Args:
        shares: at least `threshold` different ones. All of them must be right.
        owner: what they unseal, for messages.

    Raises:
        Unreadable: there are too few, or they do not belong together.
    """

    def __init__(self, shares: Sequence[bytes], threshold: int, owner: str = "the snapshot") -> None:
        self._owner = owner
        different = list(dict.fromkeys(shares))
        if len(different) < threshold:
            repeated = " (a repeated share counts once)" if len(different) < len(shares) else ""
            raise Unreadable(f"{owner} needs {threshold} key shares, but got {len(different)}{repeated}")
        try:
            self.unseal_key = shamir.combine(different)
        except InvalidShares:
            raise Unreadable(self.mismatch) from None

    @override
    def open(self, blob: Blob) -> bytes | None:
        return aes_gcm_open(self.unseal_key, blob.ciphertext[:NONCE_BYTES], blob.ciphertext[NONCE_BYTES:])

    @property
    @override
    def mismatch(self) -> str:
        return f"the key shares do not open {self._owner}: at least one is mistyped, outdated, or of another seal"


def read_shares(file: Path) -> list[bytes]:
    """Return the shares in a file: one on each line, or the output of `operator init` as text or JSON.

    Raises:
        TextError: it cannot be read, or has something else; the message quotes nothing of it.
    """
    source = str(file)
    text = _COLOUR.sub("", plain_lines(decode_text(read_file(file), source)))
    words = _of_json(text, source) if clean_value(text).startswith(("{", "[")) else _of_lines(text, source)
    if not words:
        raise TextError(source, "there are no key shares in it")
    return [share_of(word, source, place) for place, word in words.items()]


def share_of(text: str, source: str, place: str) -> bytes:
    """Decode one share.

    Raises:
        TextError: the text is not a share.
    """
    try:
        share = parse_share(text)
    except InvalidRequest:
        share = b""  # The check of the length below rejects it.
    if len(share) >= _PGP_BYTES_MIN and len(text.split()) == 1:
        raise TextError(source, f"{place} is too long for a key share; if it is encrypted with PGP, decrypt it first")
    # A share is one byte longer than the key, for its x coordinate. But the only share of a seal is the key itself.
    if len(share) not in (KEY_BYTES, KEY_BYTES + 1):
        raise TextError(source, f"{place} is not one key share (44 characters of base64, or 66 of hex)")
    return share


def _of_lines(text: str, source: str) -> dict[str, str]:
    """Return the texts of the shares by place: the lines with a label, or else all lines but blank ones and comments."""
    lines = {f"line {number}": clean_value(line) for number, line in enumerate(text.split("\n"), 1)}
    labelled = {}
    for place, line in lines.items():
        label = _LABEL.match(line)
        if label is None:
            continue
        kind = label[1] or ""
        if kind.lower() == "recovery":
            raise TextError(source, _RECOVERY_KEYS)
        labelled[place] = line[label.end() :]
    if labelled:
        return labelled
    return {place: line for place, line in lines.items() if line and not line.startswith("#")}


def _of_json(text: str, source: str) -> dict[str, str]:
    """Return the texts of the shares by place, from a JSON list, or from an object that has one."""
    try:
        found: Any = json.loads(without_last_commas(clean_value(text)))
    except ValueError, RecursionError:
        raise TextError(source, "it starts like JSON, but is not valid JSON") from None
    if isinstance(found, dict):
        found = _unseal_field(found, source)
    if not isinstance(found, list):
        return {}
    return {f"entry {number}": str(word) for number, word in enumerate(found, 1)}


def _unseal_field(document: dict[str, Any], source: str) -> Any:
    """Return the value of the first field with unseal keys; None if the document has no keys."""
    fields = document["data"] if isinstance(document.get("data"), dict) else document
    for name in _UNSEAL_FIELDS:
        if fields.get(name):
            return fields[name]
    if any(fields.get(name) for name in _RECOVERY_FIELDS):
        raise TextError(source, _RECOVERY_KEYS)
    return None
