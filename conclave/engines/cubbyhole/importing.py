"""Imports the cubbyholes from a snapshot of Vault or OpenBao (the *source*), with the responses of wrapping tokens.

In the source, each namespace has a cubbyhole mount, with a directory for each token. The directory's name does not tell the
token: it is an id that only the token's record has. A token can also have directories in the namespaces below its own.

So the root namespace's importer handles all namespaces. It notes their directories in a temporary index, and then reads the
tokens once, looking up each in the index. Directories without a token are dropped, because nobody can read them.

A block `with ….item(…)` imports one object. If that fails, it reports the object and swallows the error
(`conclave/importing/context.py`).
"""

import hashlib
from collections.abc import Iterator
from typing import Final, override

from conclave.core.context.permissions import RESPONSE_WRAPPING
from conclave.core.leases.revocation import note_cubbyhole
from conclave.core.request import wrapping
from conclave.core.routing.mounts import CUBBYHOLE_PATH
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.core.tokens.store import TokenRecord, Tokens
from conclave.importing.context import MountImport, NamespaceImport, core_import
from conclave.importing.tokens import TOKENS, StoredToken, decode_token
from conclave.sdk.importing import ImportContext, Importer, Record

DELETED_MAX: Final = 1024
"""Records of the index that are deleted at once."""
_INDEX: Final = "import"
"""The directory of the temporary index, in the root namespace's cubbyhole mount. No token's directory has so short a name.

It has an empty record `<source's directory>/<mount's uuid>` for each mount in which the source has that directory.
"""


class CubbyholeImporter(Importer):
    known_paths = ("",)  # the prefix of all records

    @override
    def import_records(self, ctx: ImportContext) -> None:
        root = core_import(ctx)
        if root.view.namespace.id:  # This is not the root namespace, whose importer does the work.
            return
        mounts = (namespace.mounts.get(CUBBYHOLE_PATH) for namespace in root.run.namespaces.values())
        # The cubbyhole mounts that are not empty in the source, by their uuids.
        filled = {each.record.uuid: each for each in mounts if each and next(each.source.names(), None)}
        if not filled:
            return
        for uuid, mount in filled.items():
            for directory in mount.source.names():  # Each name ends in a slash.
                with mount.item(""):
                    root.storage.put(f"{_INDEX}/{directory}{uuid}", b"")
        for namespace in root.run.namespaces.values():
            for name, token in _tokens(namespace):
                for mount, directory in _directories(root, filled, name, token):
                    record = Tokens(namespace.view).find_unchecked(token.id)
                    # The token may have been left out of the import, or this cluster may have another one with its id.
                    if record is not None and record.accessor == token.accessor:
                        _import_cubbyhole(mount, directory, record)
        while not root.view.mount_storage(root.record.uuid).directory.walk_delete(f"{_INDEX}/", limit=DELETED_MAX):
            root.run.scratch.settle()  # This frees memory between the pieces of a large index.


def _tokens(namespace: NamespaceImport) -> Iterator[tuple[str, StoredToken]]:
    for name, value in namespace.source.items(TOKENS):
        try:
            yield name, decode_token(value)
        except ValueError:  # the importer of tokens has reported it
            continue


def _directories(
    root: MountImport, filled: dict[str, MountImport], name: str, token: StoredToken
) -> list[tuple[MountImport, str]]:
    """Return the possible directories of the token with this stored name, each with its mount."""
    if token.cubbyhole_id:
        uuids = root.storage.list(f"{_INDEX}/{token.cubbyhole_id}")
        return [(filled[uuid], token.cubbyhole_id) for uuid in uuids]
    # A token whose id was chosen by its creator has no cubbyhole id. Its directory is named by a hash of the mount's uuid in
    # the source and the token's stored name. The name differs in each mount, so every mount is a candidate.
    candidates = []
    for mount in filled.values():
        salted = f"{mount.source_entry['uuid']}{name}".encode()
        candidates.append((mount, hashlib.sha1(salted, usedforsecurity=False).hexdigest()))
    return candidates


def _import_cubbyhole(mount: MountImport, directory: str, record: TokenRecord) -> None:
    """Copy a directory of the source to the cubbyhole of the imported token `record`."""
    source = mount.source.below(f"{directory}/")
    if record.policies == [RESPONSE_WRAPPING]:  # The cubbyhole of a wrapping token holds the wrapped response.
        if (response := source.get("response")) is not None:
            with mount.namespace.item(f"auth/token/accessors/{record.accessor}", "wrapped_responses"):
                info = source.record("wrapinfo") or Record({})
                path = info.text("creation_path") or record.path
                created = info.text("creation_time")
                wrapping.add_imported(mount.view, record, Record(response).text("response"), path, created)
        return
    for name, value in source.items():
        with mount.item(name, "cubbyhole_secrets"):
            mount.storage.put(f"{cubbyhole_of(record.accessor)}/{name}", value.rstrip())
            if record.namespace_id != mount.view.namespace.id:
                # The token is in a namespace above. This note has the cubbyhole deleted together with the token.
                note_cubbyhole(mount.view, record)
