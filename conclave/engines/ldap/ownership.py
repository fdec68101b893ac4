"""Which entries and values belong to a lease. A rollback or revocation must not remove any others.

A dynamic role has LDIF for the *creation*, the *rollback* and the *deletion* of a lease's account. Suppose that the creation
adds `cn=app`, and fails because somebody else has that entry. The deletion would then remove a foreign account. So:

* Before a lease begins, its entries and values must not exist. So the lease may delete them even if a response is lost.
  If the engine may not search for them, only confirmed changes are undone.
* Before each change of a creation, its *undoing* is stored: the parts of the rollback and the deletion that concern the
  changes so far (`limited_to`). After a failure or a failover, only the undoing is applied.
* A later lease may add the same entry or value, if roles have fixed names. The earlier lease then leaves that alone.

An *owner path* is the path in the mount's storage that stands for one entry or value. Its `Claim` names the last lease that
has added the entry or value.

An `EntryChange` adds, deletes, renames or modifies an entry. A modification has *parts*, each for one attribute. A *single*
change is one from `single_changes`: it has at most one part.
"""

import re
from collections.abc import Container, Iterable, Iterator, Sequence
from hashlib import sha256
from typing import Final, Literal

from msgspec import Struct, msgpack
from msgspec.structs import replace

from conclave.providers.ldap.sessions import Session
from conclave.sdk.connectors.ldap_client import DirectoryRejection, EntryChange, ValueChange

CLAIMS: Final = "claim/"
CLAIM_SECONDS: Final = 30 * 86_400
"""How long a `Claim` stays at most. It is needed for seconds, unless the directory or the cluster stops just then."""
_NO_SUCH_OBJECT: Final = 32
_PASSWORD_ATTRIBUTE: Final = re.compile("pass|pwd", re.IGNORECASE)


class Claim(Struct, frozen=True, array_like=True):
    """A stored record with one of two uses.

    At an owner path, it names the last lease that added an entry or value, and its lists are empty. At `undo_path`, it
    stands for an unfinished creation, and its lists are the undoing.

    Attributes:
        deletion: the changes that replace the lease's deletion.
        rollback: the changes that are tried before those.
    """

    lease_id: str
    issued_ns: int
    deletion: list[EntryChange] = []
    rollback: list[EntryChange] = []


def undo_path(seed: bytes) -> str:
    """Return the path for the undoing of the request with this random seed. The path is needed before the lease has an id."""
    return f"{CLAIMS}undo/{sha256(seed).hexdigest()}"


def owner_paths(changes: Iterable[EntryChange], kind: Literal["add", "delete"]) -> set[str]:
    """Return a path for each entry and value that the changes add, or delete."""
    paths = set()
    for change in changes:
        if change.kind == "modify":
            for part in change.changes:
                if part.kind == kind:
                    paths |= {_owner_path(change.dn, part.attribute, value) for value in part.values}
        elif kind == "add":  # A rename adds the entry under its new DN.
            if new_dn := _new_dn(change):
                paths.add(_owner_path(_folded(new_dn)))
        elif change.kind in ("delete", "rename"):  # A rename deletes the entry under its old DN.
            paths.add(_owner_path(change.dn))
    return paths


def _owner_path(dn: str, attribute: str = "", value: bytes = b"") -> str:
    key = _folded(dn), attribute.lower(), _folded_value(value)
    return f"{CLAIMS}owner/{sha256(msgpack.encode(key)).hexdigest()}"


def single_changes(changes: Iterable[EntryChange], spared: Container[str] = ()) -> Iterator[EntryChange]:
    """Split each modification into one change for each part, and a deletion of values into one for each value.

    The directory rejects a whole modification if one part of it is done already, such as the deletion of a missing value.
    Entries and values whose owner paths are `spared` are left out.
    """
    for change in changes:
        if _owner_path(change.dn) in spared:
            continue
        if change.kind != "modify":
            yield change
            continue
        for part in change.changes:
            if part.kind == "delete" and part.values:
                values = [each for each in part.values if _owner_path(change.dn, part.attribute, each) not in spared]
                yield from (replace(change, changes=[replace(part, values=[each])]) for each in values)
            else:
                yield replace(change, changes=[part])


async def check_absent(session: Session, creation: Sequence[EntryChange], password: str) -> set[int]:
    """Raise the directory's rejection in advance if an entry or value that is to be added exists.

    Return the indexes of the changes for which the engine may not search. A directory reports a hidden entry as missing.
    """
    # The caller stores the undoing of an unchecked change only after the directory has confirmed that change.
    unchecked: set[int] = set()
    # All searches run before the first change, so they say nothing about an entry or attribute that an earlier change
    # replaces. For example, a creation may delete an entry and add it again. `replaced` has the folded DNs of the entries
    # that were added, deleted or renamed so far, and the owner paths of the attributes with any change but an addition.
    # A change within one of these counts as checked, without a search.
    replaced: set[str] = set()
    for index, whole in enumerate(creation):
        for change in single_changes([whole]):
            if change.kind == "modify":
                is_checked = await _check_value_change(session, change, replaced, password)
            else:
                is_checked = await _check_entry_change(session, change, replaced)
            if not is_checked:
                unchecked.add(index)
            if change.kind == "rename":  # Searches under the new name do not find the entry's values and children yet.
                unchecked.update(range(index + 1, len(creation)))
            replaced |= _replaced_by(change)
    return unchecked


def _replaced_by(change: EntryChange) -> set[str]:
    """Return the entries or the attribute whose present content no longer matters after a single change."""
    if change.kind != "modify":
        return {_folded(change.dn), _folded(_new_dn(change))}
    (part,) = change.changes
    if part.kind == "add":
        return set()
    return {_owner_path(change.dn, part.attribute)}


async def _check_entry_change(session: Session, change: EntryChange, replaced: set[str]) -> bool:
    """Reject a change whose new entry exists. Return False if that remains unknown."""
    dn = _new_dn(change)
    if not dn or _folded(dn) in replaced:
        return True
    keeps_name = change.kind != "add" and _folded(dn) == _folded(change.dn)
    if keeps_name:
        return True
    return await _check_entry(session, dn, has_new_parent=_folded(_parent(dn)) in replaced)


async def _check_value_change(session: Session, change: EntryChange, replaced: set[str], password: str) -> bool:
    """Reject a single change that adds an existing value. Return False if that remains unknown."""
    (part,) = change.changes
    is_replaced = _owner_path(change.dn, part.attribute) in replaced or _folded(change.dn) in replaced
    if part.kind != "add" or is_replaced:
        return True
    # Directories log filters, so no filter may contain a password. Such a value gets no search, but counts as checked.
    if _PASSWORD_ATTRIBUTE.search(part.attribute):
        return True
    values = [each for each in part.values if each and password.encode() not in each]
    if not values:
        return True
    # A filter for each value, with all its bytes escaped (RFC 4515). A search without a match proves nothing, because the
    # engine may lack the right to search. So absence is proved by a match of the negated filter.
    terms = "".join(f"({part.attribute}=\\" + each.hex("\\") + ")" for each in values)
    if await _exists(session, change.dn, f"(!(|{terms}))"):
        return True
    if await _exists(session, change.dn, f"(|{terms})"):
        raise DirectoryRejection(f'LDAP Result Code 20 "Attribute Or Value Exists": {part.attribute}', 20)
    return False


async def _check_entry(session: Session, dn: str, *, has_new_parent: bool) -> bool:
    """Reject an entry that exists, and tell whether its absence is certain."""
    exists = await _exists(session, dn, "(objectClass=*)")
    if exists is None:
        return False
    if exists:
        raise DirectoryRejection('LDAP Result Code 68 "Entry Already Exists": ', 68)
    # A hidden entry is also reported as missing. So that report counts only if the parent is new, or is visible.
    if has_new_parent:
        return True
    return bool(await _exists(session, _parent(dn), "(objectClass=*)"))


async def _exists(session: Session, dn: str, filter_text: str) -> bool | None:
    """Search for one entry with a filter.

    Returns:
        True if the entry matches. False if the directory reports that there is no such entry. None if the search proves
        nothing: it has no match, or the directory has rejected it for another reason.
    """
    try:
        matches = await session.read(lambda directory: directory.search(dn, filter_text, scope="base"))
    except DirectoryRejection as rejection:
        if rejection.code == _NO_SUCH_OBJECT:
            return False
        return None
    return True if matches else None


def limited_to(done: Sequence[EntryChange], undoing: Iterable[EntryChange]) -> list[EntryChange]:
    """Return the part of a rollback or deletion that concerns the changes that were `done`.

    If anything was done, each addition of an entry is kept, too, because it cannot harm a foreign entry.
    """
    if not done:
        return []
    created = _created(done)
    kept = []
    for change in undoing:
        if change.kind == "add" or _folded(change.dn) in created:
            kept.append(change)
        # The lease has not created this entry, so it may only undo its own changes of attributes. A deletion or a rename
        # of the entry has no parts, and is dropped.
        elif parts := _limited_parts(done, change):
            kept.append(replace(change, changes=parts))
    return kept


def _limited_parts(done: Sequence[EntryChange], undoing: EntryChange) -> list[ValueChange]:
    """Return the parts of a change that concern the attributes and values that were changed in its entry."""
    name = _folded(undoing.dn)
    done_in_entry = [part for change in done if _folded(change.dn) == name for part in change.changes]
    parts = []
    for part in undoing.changes:
        limited = _limited_values(done_in_entry, part)
        if limited is not None:
            parts.append(limited)
    return parts


def _limited_values(done: Iterable[ValueChange], undoing: ValueChange) -> ValueChange | None:
    """Return a part of an undoing, with only the values that were written; None if it concerns nothing that was done."""
    done_in_attribute = [each for each in done if each.attribute.lower() == undoing.attribute.lower()]
    deletes_single_values = undoing.kind == "delete" and bool(undoing.values)
    if not deletes_single_values:
        return undoing if done_in_attribute else None
    written = {_folded_value(value) for each in done_in_attribute for value in each.values}
    values = [value for value in undoing.values if _folded_value(value) in written]
    return replace(undoing, values=values) if values else None


def _created(changes: Iterable[EntryChange]) -> set[str]:
    """Return the names that entries get by these changes."""
    return {_folded(dn) for dn in map(_new_dn, changes) if dn}


def _parent(dn: str) -> str:
    """Return a DN without its first component, which ends at the first comma that is not escaped."""
    return re.sub(r"\A(?:\\.|[^\\,])*,", "", dn)


def _new_dn(change: EntryChange) -> str:
    """Return the DN that an entry gets by an addition or a rename; empty for any other change."""
    if change.kind == "rename":
        return f"{change.new_name},{change.new_parent or _parent(change.dn)}"
    return change.dn if change.kind == "add" else ""


def _folded(dn: str) -> str:
    """Return a DN without the differences of case and spacing that two templates may have."""
    return "".join(part.strip() for part in re.split("([,=+])", dn)).casefold()


def _folded_value(value: bytes) -> str:
    """Fold a value like a DN, which it may be. Latin-1 can decode any bytes."""
    return _folded(value.decode("latin-1"))
