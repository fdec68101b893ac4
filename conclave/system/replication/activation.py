"""Pairs this cluster with a primary: `enable` makes it a secondary, and `update-primary` gives a secondary another primary.

    open the token ▸ find the archive's end and its keyring ▸ save diverged writes (`failback.py`) ▸ reload

A secondary follows its primary through the primary's *archive*, a bucket with snapshots and numbered *segments* of log
entries. The secondary first generates a key pair (`generate_key`). The primary then makes a *token* for that public key, with
the archive's settings and the keyring (`pairing.py`). The secondary's stored record of that token is the *pairing*.

The *reload* builds a new state from the archive, and swaps it for the old one in a single step (`loading.py`). The role, the
pairing and the position in the archive change only with that swap. So a failed attempt can be repeated with the same token.
"""

import contextlib
import os
from typing import Final

from msgspec import structs

from conclave.core.node.vault import Vault
from conclave.core.seal.batch_keys import ENDED_KEY, ended_so_far
from conclave.core.state.local_records import (
    CONSENSUS_KEY,
    REPLICATION_DIRECTORY,
    read_fixed,
    replication_key,
    store_fixed,
)
from conclave.core.state.role import OPERATION_TOKENS_KEY, Mode, Role, read_role, store_role
from conclave.core.state.view import StateView
from conclave.sdk.errors import InvalidRequest
from conclave.storage.archive.bundle import download
from conclave.storage.archive.catalog import Archive
from conclave.storage.archive.epochs import epoch_of, is_authentic_since
from conclave.storage.archive.keyrings import keyring_in
from conclave.storage.archive.segment import Segment
from conclave.storage.barrier.keyring import KEY_BYTES, Keyring
from conclave.storage.errors import Corrupt, WrongKey
from conclave.system.backup.archive_settings import read_archives, store_archives
from conclave.system.backup.archiving.locations import open_archive
from conclave.system.backup.staging import require_alone
from conclave.system.lifecycle.upgrade import TRIAL_KEY
from conclave.system.replication.failback import DISCARDED_KEY, Discarded, has_replayed, save_diverged
from conclave.system.replication.loading import NEWER, NOT_ALONE, reload
from conclave.system.replication.pairing import PairingToken, public_key_text
from conclave.system.replication.records import (
    PROGRESS_KEY,
    UPSTREAM_KEY,
    Progress,
    Upstream,
    read_progress,
    read_upstream,
    unwrap_private_key,
    wrap_private_key,
)
from conclave.system.replication.service import NOT_A_SECONDARY, Replication
from conclave.system.replication.settings import ADOPTED_KEY, different_fields

NEW_PRIVATE_KEY: Final = replication_key("new private key")
"""The record with the private key that opens the next token. The present pairing keeps its own copy of its key."""

NO_KEY: Final = "this cluster has no key for a token; begin with sys/replication/dr/secondary/generate-public-key"
WRONG_MODE: Final = {
    Mode.DISABLED: f"{NOT_A_SECONDARY}; use sys/replication/dr/secondary/enable",
    Mode.PRIMARY: "this cluster is a DR primary; demote it, then use sys/replication/dr/secondary/update-primary",
    Mode.SECONDARY: "this cluster is a DR secondary already; use sys/replication/dr/secondary/update-primary",
}
UNRELATED: Final = "the token is from an unrelated cluster; only a newly initialized cluster can become its secondary"
FROM_ITSELF: Final = "the token is from this cluster itself"
NOT_THE_ARCHIVE: Final = "{url} lacks the primary's segments; both clusters must reach the same bucket or directory"
REPLACED: Final = "The primary's settings of the archive have replaced those of this cluster: {fields}"
OUTDATED: Final = (
    "the token was revoked or replaced, or the primary has changed; get a new one from the present primary"
)


def generate_key(vault: Vault, view: StateView, *, may_reuse: bool) -> str:
    """Store the private key for the next token, a new one or the present pairing's; return its public key."""
    root_key = vault.serving_keys().root_key
    private_key = os.urandom(KEY_BYTES)
    upstream = read_upstream(view) if may_reuse else None
    if upstream and not read_progress(view).is_revoked:
        with contextlib.suppress(WrongKey):  # If the present root key does not open it, the new key is used.
            private_key = unwrap_private_key(root_key, upstream.wrapped_key)
    store_fixed(view, NEW_PRIVATE_KEY, wrap_private_key(root_key, private_key))
    return public_key_text(private_key)


async def activate(replication: Replication, text: str, mode: Mode) -> Discarded:
    """Follow the primary that has made the token `text`, and return a summary of the discarded writes; raises like `reload`.

    `mode` is the one that this cluster must be in: `DISABLED` for `enable`, and `SECONDARY` for `update-primary`.
    """
    vault = replication.vault
    snapshots = replication.snapshots
    token, private_key = _accept(vault, text, mode)
    archive = await open_archive(token.settings, replication.archives.allowed_paths)

    # This stops following the present primary, if there is one, and waits for any other change of the role.
    async with replication.paused():
        # The *head* is the archive's last segment.
        head, keyring = await _find_end(archive, token, private_key)
        # The head's MAC must come from keys at least as new as the token's. Otherwise the holder of replaced keys, such as a
        # revoked secondary, could have forged it (`storage/archive/epochs.py`).
        if not is_authentic_since(head, keyring, epoch_of(token.keyring)):
            raise Corrupt(f"segment {head.header.number} has a wrong tag: it was changed, or written with other keys")
        view = vault.reading()
        _require_mode(view, mode)  # The role may have changed since `_accept`.
        # These are the settings of the archive that this cluster has used so far. If it has none, the token's stand in, so
        # that no difference is reported at the end.
        local_settings = read_archives(view).get(vault.role.archive, token.settings)
        discarded = Discarded()
        if mode is Mode.SECONDARY:
            followed_owner = local_settings.owner  # the id of the cluster whose writes this one has followed so far
            progress = read_progress(view)
            # *Diverged writes* are those that this cluster has, and its new primary lacks. The reload discards them. There
            # may be some, unless the archive proves that the new primary has had this cluster's state.
            if not await has_replayed(archive, head, progress, followed_owner):
                # An archive's generation rises each time that a cluster takes it over.
                is_same = (head.header.owner, head.header.generation) == (followed_owner, progress.generation)
                discarded = await save_diverged(vault, snapshots, archive, head, keyring, is_same_primary=is_same)

        def finish(view: StateView) -> None:
            # `reload` calls this to change the local records, which it then copies into the new state.
            _require_mode(view, mode)
            _store_pairing(view, token, wrap_private_key(vault.serving_keys().root_key, private_key))
            store_fixed(view, PROGRESS_KEY, Progress.after(head))
            # The local record `ENDED_KEY` lists revoked keys of batch tokens. A new secondary gets the primary's keys, so
            # its own list is void, and is deleted.
            if mode is Mode.DISABLED:
                store_fixed(view, ENDED_KEY, None)
            if discarded.count:
                store_fixed(view, DISCARDED_KEY, discarded)
                # The discarded writes may include a revocation, which must outlast them. So all keys that the old state has
                # revoked are added to the list.
                store_fixed(view, ENDED_KEY, ended_so_far(view))

        await reload(vault, snapshots.spool_directory, archive, head, keyring, finish)
    if fields := ", ".join(different_fields(local_settings, token.settings)):
        return structs.replace(discarded, warnings=[*discarded.warnings, REPLACED.format(fields=fields)])
    return discarded


def _accept(vault: Vault, text: str, mode: Mode) -> tuple[PairingToken, bytes]:
    """Return a token with its private key, after the checks that need no archive."""
    keys = vault.serving_keys()
    view = vault.view(keys, vault.store.reading())
    _require_mode(view, mode)
    try:
        private_key = unwrap_private_key(keys.root_key, read_fixed(view, NEW_PRIVATE_KEY, bytes) or b"")
    except WrongKey:  # No key was generated, or the root key has changed since.
        raise InvalidRequest(NO_KEY) from None
    token = PairingToken.decrypt(text, private_key)
    if token.version > vault.membership.cluster_version():
        raise InvalidRequest(NEWER)
    if token.settings.owner == vault.membership.cluster_id:
        raise InvalidRequest(FROM_ITSELF)
    if mode is Mode.DISABLED:
        require_alone(vault, NOT_ALONE)
    # A primary and all its secondaries share the key that hashes the names of records.
    elif token.keyring.name_key != keys.barrier.keyring.name_key:
        raise InvalidRequest(UNRELATED)
    return token, private_key


def _require_mode(view: StateView, mode: Mode) -> None:
    if (found := read_role(view).mode) is not mode:
        raise InvalidRequest(WRONG_MODE[found])


async def _find_end(archive: Archive, token: PairingToken, private_key: bytes) -> tuple[Segment, Keyring]:
    """Return the last segment, and the newest keyring for this pairing."""
    head = await archive.head()
    if head is None or head.header.number < token.segment:
        raise InvalidRequest(NOT_THE_ARCHIVE.format(url=archive.store.url()))
    # A claim is a segment by which a cluster took the archive over. The last claim must still be that of the token's primary.
    if head.header.claims[-1:] != (token.claim,) or head.header.owner != token.settings.owner:
        raise InvalidRequest(OUTDATED)
    # A segment after the token's may have a newer keyring for each secondary, so they are searched from the newest one back.
    # If the newest keyrings include none for this pairing, it was revoked.
    async with contextlib.aclosing(download(archive, range(head.header.number, token.segment, -1))) as segments:
        async for segment in segments:
            if segment.header.keyrings is not None:
                if keyring := keyring_in(segment.header, private_key, token.secret):
                    return head, keyring
                raise InvalidRequest(OUTDATED)
    return head, token.keyring


def _store_pairing(view: StateView, token: PairingToken, wrapped_key: bytes) -> None:
    """Replace the records of the previous role, and the settings of its archive."""
    previous = read_role(view).archive
    place = token.settings.location
    others = {name: it for name, it in read_archives(view).items() if name != previous and it.location != place}
    store_archives(view, others | {token.archive: token.settings})
    # All other local records of replication belong to the previous role.
    kept_keys = {NEW_PRIVATE_KEY, CONSENSUS_KEY, DISCARDED_KEY, ENDED_KEY, OPERATION_TOKENS_KEY, TRIAL_KEY}
    for key in set(view.transaction.keys(REPLICATION_DIRECTORY)) - kept_keys:
        view.transaction.delete(key)
    store_fixed(view, ADOPTED_KEY, token.settings)
    store_role(view, Role(Mode.SECONDARY, token.archive, token.cluster_id))
    store_fixed(view, UPSTREAM_KEY, Upstream(token.id, wrapped_key, token.secret, token.segment))  # the pairing
