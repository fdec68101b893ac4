"""What a full rotation would end, and what is left of the last one; on the active node.

A *full rotation* (`sys/rotate/all`) replaces all keys, for example after a leak. It starts a new *epoch* of the keyring,
which shuts out everybody who has only an earlier keyring. The rest happens in the background:

* The records are encrypted again.
* The *authority* is replaced, which signs the certificates that members show each other (`authority.py`).
* Namespaces with a key of their own get a new one (`namespaces.py`).
* Each archive gets a new *base*, a snapshot with the new keys.

Work that waits for people, such as a sealed namespace, is a warning, and does not keep a rotation from being done. The
exception is a new authority that waits for a quorum of members, because the old authority still grants access until then.

`has_votes` is true for a cluster with Raft, and false for one on an external store.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from msgspec import Struct

from conclave.cluster.membership.roster import ANNOUNCED_SECONDS_MAX
from conclave.core.node.vault import Vault
from conclave.core.seal.reencryption import percent_reencrypted
from conclave.formats.timestamps import rfc3339
from conclave.system.backup.archive_settings import read_pairings
from conclave.system.backup.archiving.service import Archives
from conclave.system.keys.authority import authority_status
from conclave.system.keys.namespaces import key_statuses

NAMES_MAX: Final = 20
"""A warning names this many namespaces, and counts the others."""

LOGOUTS: Final = "All batch tokens, OIDC access tokens and browser sessions end. Service tokens stay valid."
OWN_LOGOUT: Final = "Your own token is a batch token. It ends, too, so you must log in again to see the progress."
FIRST: Final = (
    "FIRST change leaked key shares, a leaked key of the seal and leaked credentials of the store, and shut out a "
    "compromised node. Otherwise, their holder keeps access."
)
PAIRED: Final = (
    "These secondaries get the new keys: {names}. If one has leaked, revoke it FIRST. Start and unseal their members, too: "
    "a Raft member that is down must join again, and only sys/rotate/all at its own cluster names it."
)
SEALED_MEMBER: Final = "{name} is sealed. Unseal it first, or it is cut off from the other members until you do."
ABSENT_MEMBER: Final = (
    "{name} is unreachable. Start and unseal it first, or it must be removed, wiped and joined again."
)
ABSENT_STORE_NODE: Final = "{name} is unreachable. When it returns, it must be unsealed again."
SEALED_NAMESPACES: Final = (
    "these namespaces keep an old key of their own until their shares are entered: {names}. "
    "Run `conclave namespace unseal`"
)
STALLED_ARCHIVE: Final = (
    "the archive {name} is {state}, and may lack a base snapshot with the new keys until it runs again; "
    "sys/storage/raft/snapshot-auto/status/{name} has the reason"
)


class Progress(Struct, frozen=True):
    """The last full rotation, with the names of the API.

    Attributes:
        done: whether nothing is left but `warnings`; also if there has been no rotation.
        term: its first key term, or 0.
        outdated: whether a later epoch has begun, for example with new key shares. The people whom that epoch shuts out may
            have this rotation's keys.
        resumable: whether a client may wait for it instead of starting another. Namespaces and archives do not count:
            an unsealing or a failover can make them pending again, long afterwards.
    """

    done: bool
    term: int
    start_time: str | None
    outdated: bool
    resumable: bool
    records_percent: int
    authority_done: bool
    awaited_members: list[str]
    pending_namespaces: int
    pending_archives: list[str]
    warnings: list[str]


async def read_progress(vault: Vault, archives: Archives, *, has_votes: bool) -> Progress:
    """Return what is left in the committed state."""
    pending = [each async for each in key_statuses(vault.reading()) if each.is_pending]
    sealed = sorted(each.path for each in pending if each.needs_unsealing)
    view = vault.reading()
    keyring = vault.committed_keyring
    assert keyring is not None, "a sealed node has no view"
    last_full_epoch = next((each for each in reversed(keyring.epochs) if each.is_full), None)
    percent = percent_reencrypted(view)
    authority = authority_status(vault)
    uploading, stalled = _lacking_bases(archives)
    warnings = [*authority.warnings, *stalled]
    if sealed:
        warnings.append(SEALED_NAMESPACES.format(names=_some(sealed)))
    for name, is_reachable in _absent_members(vault, has_votes=has_votes):
        if name not in (*authority.awaited, *authority.left_behind):  # The authority's status already names those.
            warnings.append(f"{name} is sealed; unseal it" if is_reachable else f"{name} is unreachable")
    is_running = percent < 100 or not authority.is_done
    is_outdated = last_full_epoch is not None and last_full_epoch != keyring.epochs[-1]
    pending_unsealed_count = len(pending) - len(sealed)
    return Progress(
        done=not (is_running or uploading or pending_unsealed_count > 0),
        term=keyring.full_term,
        start_time=rfc3339(view.to_wall(last_full_epoch.install_time_ns)) if last_full_epoch else None,
        outdated=is_outdated,
        resumable=is_running and last_full_epoch is not None and not is_outdated,
        records_percent=percent,
        authority_done=authority.is_done,
        awaited_members=list(authority.awaited),
        pending_namespaces=pending_unsealed_count,
        pending_archives=uploading,
        warnings=warnings,
    )


def effects(vault: Vault, *, has_votes: bool, has_batch_token: bool) -> Iterator[str]:
    """Yield what an operator must know before starting a rotation."""
    yield LOGOUTS
    if has_batch_token:
        yield OWN_LOGOUT
    unreachable = ABSENT_MEMBER if has_votes else ABSENT_STORE_NODE
    for name, is_reachable in _absent_members(vault, has_votes=has_votes):
        yield (SEALED_MEMBER if is_reachable else unreachable).format(name=name)
    yield FIRST
    if pairings := read_pairings(vault.reading()):
        yield PAIRED.format(names=", ".join(sorted(pairings)))


def _lacking_bases(archives: Archives) -> tuple[list[str], list[str]]:
    """Return the archives that are getting a new base, and a warning for each that cannot."""
    if (archiver := archives.archiver) is None:
        return [], []
    uploading = [name for name in archiver.lacking_new_base() if not archiver.writers[name].status.fault]
    warnings = [
        STALLED_ARCHIVE.format(name=name, state=writer.status.state)
        for name, writer in archiver.writers.items()
        if writer.lacks_new_base and name not in uploading
    ]
    return uploading, warnings


def _absent_members(vault: Vault, *, has_votes: bool) -> Iterator[tuple[str, bool]]:
    """Yield the node id of each member that cannot take a new key, and whether it is reachable."""
    for peer in vault.membership.peers():
        was_heard = peer.last_contact_seconds is not None and peer.last_contact_seconds <= ANNOUNCED_SECONDS_MAX
        is_reachable = was_heard if has_votes else peer.keeps_up  # Nodes on a store report less often.
        if peer.is_sealed or not is_reachable:
            yield peer.node_id, is_reachable


def _some(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more
