"""Which entries belong to a lease. A rollback or revocation must not remove any others.

* Before a lease begins, its entries must not exist. So the lease may delete them even if the outcome of its request is lost.
* After a failed creation, only the changes that took effect are undone.
* A later lease may add the same entries, if a role has fixed names. The earlier lease then leaves them alone.
"""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final

from msgspec import Struct, msgpack
from msgspec.structs import replace

from conclave.sdk.connectors.ldap_client import Directory, DirectoryRejection, EntryChange, ValueChange

CLAIMS: Final = "claim/"
CLAIM_SECONDS: Final = 30 * 86_400
"""How long a `Claim` stays at most. It is needed for seconds, unless the directory or the cluster stops just then."""
ALREADY_EXISTS: Final = 68


class Claim(Struct, frozen=True, array_like=True):
    """At `owner_path`, the last lease that added some entries; at `failure_path`, a lease whose creation failed.

    Attributes:
        deletion: of a failed lease, the changes that replace its deletion.
    """

    lease_id: str
    issued_ns: int
    deletion: list[EntryChange] = []


def owner_path(deletion: Sequence[EntryChange]) -> str:
    """Return a path that all leases with this deletion share."""
    return f"{CLAIMS}owner/{sha256(msgpack.encode(deletion)).hexdigest()}"


def failure_path(lease_id: str) -> str:
    return f"{CLAIMS}failed/{lease_id.rpartition('/')[2]}"


def owns_entries(creation: Iterable[EntryChange], deletion: Iterable[EntryChange]) -> bool:
    """Tell whether a lease adds an entry that it later deletes. Other leases only modify entries, which they may share."""
    return not _created(creation).isdisjoint(_name(each.dn) for each in deletion if each.kind == "delete")


def check_absent(directory: Directory, creation: Iterable[EntryChange]) -> None:
    """Raise the directory's rejection in advance if an entry that is to be added exists."""
    first: dict[str, EntryChange] = {}
    for change in creation:
        first.setdefault(_name(change.dn), change)
    if any(change.kind == "add" and _exists(directory, change.dn) for change in first.values()):
        raise DirectoryRejection(f'LDAP Result Code {ALREADY_EXISTS} "Entry Already Exists": ', ALREADY_EXISTS)


def _exists(directory: Directory, dn: str) -> bool:
    with suppress(DirectoryRejection):  # There is no such entry, or the engine may not search.
        return bool(directory.search(dn, "(objectClass=*)", scope="base"))
    return False


def limited_to(done: Sequence[EntryChange], undoing: Iterable[EntryChange]) -> list[EntryChange]:
    """Return the part of a rollback or deletion that concerns the changes that were `done`. Adding an entry harms none."""
    created, kept = _created(done), []
    for change in undoing if done else ():
        name = _name(change.dn)
        if change.kind == "add" or name in created:
            kept.append(change)
            continue
        modified = [part for each in done if _name(each.dn) == name for part in each.changes]
        if parts := [limited for part in change.changes if (limited := _limited_values(modified, part))]:
            kept.append(replace(change, changes=parts))
    return kept


def _limited_values(done: Iterable[ValueChange], undoing: ValueChange) -> ValueChange | None:
    same = [each for each in done if each.attribute.lower() == undoing.attribute.lower()]
    if undoing.kind != "delete" or not undoing.values:
        return undoing if same else None
    written = {_name(value.decode("latin-1")) for each in same for value in each.values}
    values = [value for value in undoing.values if _name(value.decode("latin-1")) in written]
    return replace(undoing, values=values) if values else None


def _created(changes: Iterable[EntryChange]) -> set[str]:
    """Return the names that entries get by these changes."""
    names = set()
    for change in changes:
        if change.kind == "add":
            names.add(_name(change.dn))
        elif change.kind == "rename":
            parent = change.new_parent or re.sub(r"\A(?:\\.|[^\\,])*,", "", change.dn)
            names.add(_name(f"{change.new_name},{parent}"))
    return names


def _name(dn: str) -> str:
    """Return a DN without the differences of case and spacing that two templates may have."""
    return "".join(part.strip() for part in re.split("([,=+])", dn)).casefold()
