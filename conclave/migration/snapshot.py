"""Opens a Raft snapshot of Vault or OpenBao with its key shares, and yields its records in clear. Nothing is written.

The file is a gzipped tar. Its `state.bin` has the records sorted by path, so it is read twice: first for the keys.
"""

import base64
import json
import tarfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.formats import import_stream
from conclave.formats.protobuf import message
from conclave.storage.barrier import shamir

_Entry: Final = message("Entry", path=(1, str), value=(2, bytes))
_Blob: Final = message("Blob", ciphertext=(1, bytes))
_NOT_SENT: Final = ("core/master", "core/root-key", "core/shamir-kek", "core/hsm/", "core/keyring")


class Snapshot:
    def __init__(self, file: Path, shares: Sequence[bytes]) -> None:
        self._file = file
        core = {path: value for path, value in self._entries() if path.startswith("core/")}
        unseal_key = shamir.combine(shares) if len(shares) > 1 else shares[0]
        stored = _Blob.FromString(core["core/hsm/barrier-unseal-keys"]).ciphertext
        root_key = base64.b64decode(json.loads(AESGCM(unseal_key).decrypt(stored[:12], stored[12:], None))[0])
        self._terms = json.loads(_decrypt(AESGCM(root_key), "core/keyring", core["core/keyring"]))["Keys"]
        self._ciphers = {each["Term"].to_bytes(4): AESGCM(base64.b64decode(each["Value"])) for each in self._terms}
        product = "openbao" if "core/root-key" in core else "vault"
        self.header = import_stream.Header(import_stream.VERSION, product, "", 0, 0)

    def records(self) -> Iterator[tuple[str, bytes]]:
        for path, value in self._entries():
            if path == "core/keyring":
                yield path, json.dumps({"Keys": self._terms}).encode()
            elif (cipher := self._ciphers.get(value[:4])) and not path.startswith(_NOT_SENT):
                try:
                    yield path, _decrypt(cipher, path, value)
                except InvalidTag:
                    continue

    def _entries(self) -> Iterator[tuple[str, bytes]]:
        with tarfile.open(self._file, "r|gz") as archive:
            member = next(each for each in archive if each.name == "state.bin")
            state = archive.extractfile(member)
            assert state is not None
            while first := state.read(1):
                length, shift = first[0] & 0x7F, 7
                while first[0] & 0x80:
                    first = state.read(1)
                    length, shift = length | (first[0] & 0x7F) << shift, shift + 7
                entry = _Entry.FromString(state.read(length))
                yield entry.path, entry.value


def _decrypt(cipher: AESGCM, path: str, value: bytes) -> bytes:
    return cipher.decrypt(value[5:17], value[17:], path.encode() if value[4] == 2 else None)
