"""Large snapshots in seconds: a real OpenBao writes one secret and one token, and their records are multiplied.

Each copy has all records of the original, with its own names, ids and salted hashes. Only the encrypted path of a secret's
metadata is random, so the source itself could not find it.
"""

import base64
import hashlib
import hmac
import json
import uuid
from collections.abc import Callable
from pathlib import Path

from tests.e2e.importing.moves import Server
from tests.support.harness import wait_until
from tests.support.vault_snapshots import write_snapshot

SECRET = {"username": "app", "password": "0123456789abcdef0123456789abcdef", "host": "db.example.com"}
TOKEN = {"policies": ["default"], "ttl": "24h"}
DIRECTORIES = (
    "core/auth/",
    "core/local-mounts/",
    "core/mounts/",
    "logical/",
    "sys/expire/",
    "sys/policy/",
    "sys/token/",
)


def secret_name(number: int) -> str:
    return f"app-{number:07}"


def token_text(number: int) -> str:
    return f"s.{number:024}"


class Original:
    """The records of a source with kv-v2 at moved/, one secret and one token.

    Args:
        prepare: gets the source, and may write more.
    """

    def __init__(self, directory: Path, prepare: Callable[[Server], None] = lambda _source: None) -> None:
        source = Server(directory, "bao", "raw_storage_endpoint = true\n")
        try:
            source.start()
            source.write("sys/mounts/moved", type="kv-v2")
            wait_until(lambda: source.send("GET", "moved/config").is_success, "the mount is ready")
            source.write(f"moved/data/{secret_name(0)}", data=SECRET)
            self._token = source.write("auth/token/create", **TOKEN)["auth"]
            prepare(source)
            self._records = {path: value for each in DIRECTORIES for path, value in _records_below(source, each)}
        finally:
            source.stop()
            source.http.close()

    def write(self, file: Path, count: int) -> Path:
        """Write a snapshot with this many secrets and tokens, and a file with its shares; return the latter."""
        records = dict(self._records)
        records.update(self._secrets(count))
        records.update(self._tokens(count))
        shares = file.with_suffix(".shares")
        shares.write_text("\n".join(write_snapshot(file, sorted(records.items()), product="openbao")))
        return shares

    def _secrets(self, count):
        metadata_path, metadata = next(each for each in self._records.items() if "/metadata/" in each[0])
        mount, _, encrypted_name = metadata_path.partition("metadata/")

        def version_path(name):
            digest = hashlib.sha256(self._records[mount + "salt"] + f"{name}|1".encode()).hexdigest()
            return f"{mount}versions/{digest[:3]}/{digest[3:]}"

        version = self._records[version_path(secret_name(0))]
        for name in map(secret_name, range(1, count)):
            path = f"{mount}metadata/{hashlib.shake_128(name.encode()).hexdigest(len(encrypted_name) // 2)}"
            yield path, metadata.replace(secret_name(0).encode(), name.encode())
            yield version_path(name), version

    def _tokens(self, count):
        """Yield the records of `token_text(1)` and the following ones: token, accessor, parent's index and lease."""
        accessor = self._token["accessor"]
        stored = next(v for path, v in self._records.items() if "token/id/" in path and accessor.encode() in v)
        token = json.loads(stored)
        old = self._names(token["id"], accessor, token["cubbyhole_id"])
        originals = [(path, value.decode()) for path, value in self._records.items() if path.endswith(old[:2])]
        assert len(originals) == 4, "a token has four records"
        for number in range(1, count):
            new = self._names(token_text(number), f"a{number:023}", uuid.uuid4().hex[:24])
            for path, value in originals:
                yield _replaced(path, old, new), _replaced(value, old, new).encode()

    def _names(self, text, accessor, cubbyhole_id):
        salt = self._records["sys/token/salt"]
        salted_text = "h" + hmac.digest(salt, text.encode(), "sha256").hex()
        salted_accessor = hashlib.sha1(salt + accessor.encode(), usedforsecurity=False).hexdigest()
        return salted_text, salted_accessor, text, accessor, cubbyhole_id


def _replaced(text, old, new):
    for before, after in zip(old, new, strict=True):
        text = text.replace(before, after) if before else text
    return text


def _records_below(source, directory):
    listed = source.send("LIST", f"sys/raw/{directory}")
    for name in listed.json()["data"].get("keys") or () if listed.is_success else ():
        if name.endswith("/"):
            yield from _records_below(source, directory + name)
        else:
            value = source.read(f"sys/raw/{directory}{name}?encoding=base64&compressed=false")["value"]
            yield directory + name, base64.b64decode(value or "")
