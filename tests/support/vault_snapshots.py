"""Writes Raft snapshots in the format of Vault and OpenBao, with any records. It shares no code with the reader.

    shares = write_snapshot(file, [("logical/…/name", b"{}")])

`write_snapshot` is made of the other functions, one for each layer, so that a test can damage any layer.
"""

import base64
import gzip
import hashlib
import heapq
import io
import json
import os
import tarfile
import tempfile
import uuid

from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from conclave.storage.barrier import shamir


def write_snapshot(file, records, **options):
    """Stream (path, plaintext) records, sorted by path, into a snapshot; return its shares in base64.

    The options are those of `Keys`. The records of the seal, the keyring and the cluster's id are added.
    """
    keys = Keys(**options)
    write_archive(file, (entry(*each) for each in keys.stored(records)), keys.seal)
    return keys.shares_base64


class Keys:
    """The keys of a server, or of a namespace with a seal, whose paths start with `prefix`.

    Args:
        seal: encrypts to a blob, for the automatic seal `seal_type`.
    """

    def __init__(
        self, *, product="vault", total=3, threshold=2, terms=1, prefix="", seal_type="shamir", seal=None, random=None
    ):
        self.random = random or os.urandom
        self.product, self.prefix = product, prefix
        self.unseal_key, self.root_key = self.random(32), self.random(32)
        self.terms = {term: self.random(32) for term in range(1, terms + 1)}
        self.shares = shamir.split(self.unseal_key, total=total, threshold=threshold, random=self.random)
        self.shares_base64 = [_base64(share) for share in self.shares]
        self.config = {"type": seal_type, "secret_shares": total, "secret_threshold": threshold}
        self.cluster_id = str(uuid.UUID(bytes=self.random(16)))
        self.seal = seal or self._seal_with_shares
        self._ciphers = {term: AESGCM(key) for term, key in self.terms.items()}

    def stored(self, records):
        """Yield the stored form of records, and of the records that hold the keys, in order."""
        encrypted = ((path, self.encrypt(path, value, 1 + len(path) % len(self.terms))) for path, value in records)
        return heapq.merge(encrypted, sorted(self.own_records().items()))

    def own_records(self):
        root_key = _base64(self.root_key)
        terms = [{"Term": term, "Version": 1, "Value": _base64(key)} for term, key in reversed(self.terms.items())]
        plain = {
            "core/master" if self.product == "vault" else "core/root-key": _json({"Term": 1, "Value": root_key}),
            "core/shamir-kek": self.unseal_key,
        }
        stored = {
            "core/hsm/barrier-unseal-keys": self.seal(_json([root_key])),
            "core/keyring": self.keyring(_json({"MasterKey": root_key, "Keys": terms})),
        }
        if not self.prefix:
            plain["core/cluster/local/info"] = _json({"name": "old", "id": self.cluster_id})
            stored |= {"core/seal-config": _json(self.config), "core/lock": b"old"}
        stored |= {path: self.encrypt(self.prefix + path, value) for path, value in plain.items()}
        return {self.prefix + path: value for path, value in stored.items()}

    def keyring(self, plaintext):
        return self._barrier_value(AESGCM(self.root_key), 1, f"{self.prefix}core/keyring", plaintext)

    def encrypt(self, path, plaintext, term=1):
        return self._barrier_value(self._ciphers[term], term, path, plaintext)

    def _barrier_value(self, cipher, term, path, plaintext):
        nonce = self.random(12)
        return term.to_bytes(4) + b"\2" + nonce + cipher.encrypt(nonce, plaintext, path.encode())

    def _seal_with_shares(self, plaintext):
        nonce = self.random(12)
        return blob(nonce + AESGCM(self.unseal_key).encrypt(nonce, plaintext, None))


def write_archive(file, state_pieces, seal, index=100):
    """Write the gzipped tar. `state.bin` waits in a temporary file, because tar needs its size first."""
    with tempfile.TemporaryFile() as state:
        state.writelines(state_pieces)
        size = state.tell()
        state.seek(0)
        meta = meta_json(size, index)
        sums = sums_of(meta, hashlib.file_digest(state, "sha256").hexdigest())
        state.seek(0)
        with gzip.open(file, "wb", compresslevel=1) as packed, tarfile.open(fileobj=packed, mode="w|") as archive:
            _add(archive, "meta.json", io.BytesIO(meta), len(meta))
            _add(archive, "state.bin", state, size)
            for name, content in (("SHA256SUMS", sums), ("SHA256SUMS.sealed", seal(sums))):
                _add(archive, name, io.BytesIO(content), len(content))


def members_of(state, seal, meta=None):
    """Return the members of a small snapshot by name, for `tar_of`."""
    meta = meta_json(len(state)) if meta is None else meta
    sums = sums_of(meta, hashlib.sha256(state).hexdigest())
    return {"meta.json": meta, "state.bin": state, "SHA256SUMS": sums, "SHA256SUMS.sealed": seal(sums)}


def tar_of(members):
    """Return a tar of (name, content) pairs."""
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, content in members:
            _add(archive, name, io.BytesIO(content), len(content))
    return packed.getvalue()


def meta_json(size, index=100):
    return _json({"Version": 1, "ID": "bolt-snapshot", "Index": index, "Term": 3, "Size": size}) + b"\n"


def sums_of(meta, state_hash):
    return f"{hashlib.sha256(meta).hexdigest()}  meta.json\n{state_hash}  state.bin\n".encode()


def entry(path, value):
    """Return one record of `state.bin`."""
    message = field(1, path.encode()) + field(2, value)
    return varint(len(message)) + message


def blob(ciphertext, iv=b"", key_id="", wrapped_key=b"", mechanism=0):
    key_info = (b"\x08" + varint(mechanism) if mechanism else b"") + field(3, key_id.encode()) + field(5, wrapped_key)
    return field(1, ciphertext) + field(2, iv) + field(5, key_info)


def field(number, content):
    """Return a field of Protocol Buffers with bytes; an empty one is absent."""
    return bytes([number << 3 | 2]) + varint(len(content)) + content if content else b""


def varint(number):
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def _add(archive, name, content, size):
    member = tarfile.TarInfo(name)
    member.size = size
    archive.addfile(member, content)


def _base64(content):
    return base64.b64encode(content).decode()


def _json(value):
    return json.dumps(value).encode()
