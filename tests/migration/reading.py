"""Reads a snapshot as the command does, and builds small ones layer by layer."""

import gzip
import json

from conclave.migration.archive import open_archive
from conclave.migration.shares import ShareSeal
from conclave.migration.snapshot import Snapshot
from tests.support.vault_snapshots import Keys, entry, members_of, tar_of

RECORDS = [("logical/a/one", b"1"), ("logical/a/two", b"2" * 3000), ("sys/policy/p", b"{}")]


def read(file, shares, namespace_shares=None, skipped=()):
    """Return the header, and the records by path."""
    with open_archive(file) as archive:
        snapshot = Snapshot(archive)
        snapshot.unseal(ShareSeal(shares, snapshot.seal_config.threshold))
        snapshot.open_namespaces(lambda path, _: (namespace_shares or {}).get(path, []), skipped)
        return snapshot.header, dict(snapshot.records())


def state_of(stored):
    return b"".join(entry(path, value) for path, value in sorted(stored.items()))


def packed(members):
    return gzip.compress(tar_of(members.items()), 1, mtime=0)


def file_of(keys, stored):
    """Return a snapshot with these stored values, and valid checksums."""
    return packed(members_of(state_of(stored), keys.seal))


class Tree:
    """The stored records of OpenBao with namespaces. Each namespace has the record `logical/m/name`, with its path."""

    def __init__(self, random=None):
        self.random = random
        self.keys = Keys(product="openbao", terms=2, random=random)
        self.stored = dict(self.keys.stored(RECORDS))
        self.shares = {}
        self._areas = {"": ("", self.keys)}

    def add(self, path, *, has_seal=False, **fields):
        parent, _, name = path.rstrip("/").rpartition("/")
        above, keys = self._areas[parent and f"{parent}/"]
        area = f"namespaces/uuid-{name}/"
        record = {"id": f"id-{name}", "uuid": f"uuid-{name}", "path": path, **fields}
        self.put(keys, f"{above}core/namespaces/uuid-{name}", json.dumps(record).encode())
        if has_seal:
            own = Keys(product="openbao", prefix=area, random=self.random)
            self.put(keys, f"{area}core/seal-config", json.dumps(own.config).encode())
            self.stored |= own.own_records()
            self.shares[path], keys = own.shares, own
        self.put(keys, f"{area}logical/m/name", path.encode())
        self._areas[path] = area, keys
        return keys

    def put(self, keys, path, plaintext):
        self.stored[path] = keys.encrypt(path, plaintext)
