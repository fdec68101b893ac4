"""The grants that release 0.6.0 stored: a policy each, assigned by a *carrier*, or in a role's `token_policies`.

A *grant* gives a *subject* (an entity, a group or a role) access to one object. Its present form is a record (`records.py`).
Older nodes need the *former* form, so that stays until the upgrade is finished, and then becomes a record
(`system/access/grants/upkeep.py`). A policy whose rules somebody has edited stays a policy. This module finds, converts and
deletes former grants; `core/policy/former_grants.py` parses their documents.

A carrier is a group `grants-…` whose only member is the subject. The policy's *header* is a comment that says what it grants:

    # {"level":"read","path":"secret/shop/","checksum":"…"}

That release also copied a grant's rules to narrower paths. Each copy follows a comment that starts with `COPY_MARK`.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from hashlib import sha256
from itertools import pairwise
from json import dumps
from typing import Final

from msgspec import Raw, json, structs

from conclave.core.events.emitting import emit
from conclave.core.grants.records import Grant, Subject, SubjectKind, Terms
from conclave.core.grants.store import ROLE_DIRECTORIES, Grants, Place
from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import Group, GroupHead
from conclave.core.policy.former_grants import COPY_MARK, Header, header_of
from conclave.core.policy.grants import is_denial
from conclave.core.policy.language import InvalidPolicy, rules_of
from conclave.core.policy.permissions import permissions_of
from conclave.core.policy.rules import APPROVERS, Rule, without_lines
from conclave.core.policy.store import PolicyStore, StoredPolicy
from conclave.core.state.derived import Derived
from conclave.core.state.view import AREA_IDENTITY, AREA_POLICIES, StateView
from conclave.sdk.listing import all_paths
from conclave.sdk.names import GRANT_GROUPS, GRANT_POLICY

_CARRIER_KEY: Final = "grants_of"  # in a carrier's metadata
# An empty record in a namespace that is known to have no former grants.
_NONE_LEFT: Final = "grant_no_former"
_HEADER_BYTES: Final = 600  # what one header counts for in the budget of caches
_HEADER_START: Final = '# {"level":'
_CHECKSUM: Final = re.compile(r',"checksum":"([0-9a-f]{8})"')
_REMAINING_TITLE: Final = "# The grant in this policy has ended. These rules were added to it by hand.\n"


def headers(view: StateView) -> Mapping[str, Header]:
    """Return the headers of a namespace's former grants by their names, also those of expired ones."""
    return _HEADERS.get(view, None) if may_exist(view) else {}


def may_exist(view: StateView) -> bool:
    """Tell whether a namespace can have former grants. Finding them means listing all its policies."""
    return not view.area(AREA_IDENTITY).exists(_NONE_LEFT)


def note_none_left(view: StateView) -> None:
    """Record that a namespace has no former grant, if that is so. Call it only once no older node can write one."""
    if not any(read_headers(view)):
        view.area(AREA_IDENTITY).put(_NONE_LEFT, b"")


def note_stored(view: StateView, policy: StoredPolicy) -> None:
    """Call this for each stored document, because a recovery or a copy can bring a former grant back."""
    if header_of(policy.name, policy.text):
        view.area(AREA_IDENTITY).delete(_NONE_LEFT)


def read_headers(view: StateView) -> Iterator[tuple[str, Header] | None]:
    """Yield the items of `headers`, and None for each other policy, so that the caller can pause."""
    store = PolicyStore.of(view, with_expired=True)
    for name in store.names() if may_exist(view) else ():
        stored = store.read(name) if GRANT_POLICY.fullmatch(name) else None
        header = header_of(name, stored.text) if stored else None
        yield (name, header) if header else None


def _all_headers(view: StateView, _: None) -> dict[str, Header]:
    return dict(filter(None, read_headers(view)))


# The cached headers of each namespace. They are read again after a change of its policies.
_HEADERS: Final = Derived(_all_headers, (AREA_POLICIES,), lambda found: _HEADER_BYTES * len(found))


def is_edited(text: str) -> bool:
    """Tell whether somebody has changed more than comments and empty lines in a document.

    The header has a checksum of itself and of the rules, which this computes again.
    """
    # Rebuild the text that the checksum covers: the rules and copy marks, with one empty line before each rule or, if the
    # rule has a mark, before that mark.
    header = ""
    body = ""
    follows_mark = False
    for line in map(str.rstrip, text.split("\n")):
        is_mark = line.startswith(COPY_MARK)
        if line.startswith(_HEADER_START):
            header = line.removeprefix("# ")
        elif is_mark or (line and not line.lstrip().startswith(("#", "//"))):
            starts_paragraph = is_mark or (line.startswith("path ") and not follows_mark)
            body += ("\n\n" if starts_paragraph else "\n") + line
            follows_mark = is_mark
    found = _CHECKSUM.search(header)
    if found is None:
        return True
    header_without_checksum = Raw(_CHECKSUM.sub("", header))
    summed = json.encode([header_without_checksum, body.lstrip()])
    return found[1] != sha256(summed).hexdigest()[:8]


def is_carrier(group: GroupHead) -> bool:
    """Tell whether release 0.6.0 has created a group to assign grants."""
    return group.name.startswith(GRANT_GROUPS) and _CARRIER_KEY in (group.metadata or ())


def as_ordinary(carrier: Group) -> Group:
    """Return a carrier as a group like any other."""
    metadata = {key: value for key, value in (carrier.metadata or {}).items() if key != _CARRIER_KEY}
    return structs.replace(carrier, metadata=metadata or None)


def carriers(view: StateView) -> Iterator[Group | None]:
    """Yield all carriers, and None for each other group, so that the caller can pause."""
    groups = Identities.of(view).groups
    for name in all_paths(view.area(AREA_IDENTITY), "group_name"):
        group = groups.named(name) if name.startswith(GRANT_GROUPS) else None
        yield group if group and is_carrier(group) else None


def subject_of(carrier: Group) -> Subject | None:
    """Return the member of a carrier; None if it was deleted. A carrier with further members is the subject itself."""
    match carrier.member_entity_ids, carrier.member_group_ids:
        case [], []:
            return None
        case [entity_id], []:
            return Subject(SubjectKind.ENTITY, entity_id)
        case [], [group_id]:
            return Subject(SubjectKind.GROUP, group_id)
    return Subject(SubjectKind.GROUP, carrier.id)


def role_of(view: StateView, header: Header) -> Subject | None:
    """Return the role that a header names; None if it names none, or its auth method is gone."""
    location = view.router.locate(header.role)
    mount = location.mount
    if mount is None or not mount.is_auth or mount.type not in ROLE_DIRECTORIES:
        return None
    name = location.relative_path.removeprefix(ROLE_DIRECTORIES[mount.type])
    return Subject(SubjectKind.ROLE, Grants(view).role_id(mount.uuid, name), mount.uuid, name)


def names_of(view: StateView, subject: Subject) -> list[str]:
    """Return the names of a subject's former grants."""
    known = headers(view)
    if not known:
        return []
    if subject.kind is SubjectKind.ROLE:
        return [name for name, header in known.items() if header.role and role_of(view, header) == subject]
    names: list[str] = []
    for carrier in _carriers_of(Identities.of(view), subject):
        names.extend(name for name in carrier.policies if name in known)
    return names


def _carriers_of(identities: Identities, subject: Subject) -> Iterator[Group]:
    """Yield the carriers of an entity or a group."""
    groups = identities.groups
    if subject.kind is SubjectKind.GROUP:
        parent_ids = groups.parent_ids(subject.id)
    else:
        parent_ids = identities.direct_group_ids(subject.id)
    for group_id in [subject.id, *parent_ids]:  # A carrier with several members is its own subject.
        head = groups.head(group_id)
        if head is None or not is_carrier(head):
            continue
        carrier = groups.find(head.id)
        if carrier is not None and subject_of(carrier) == subject:
            yield carrier


def names_on(view: StateView, start: str) -> list[str]:
    """Return the names of the former grants whose rules reach into the mount at a path."""
    return [name for name, it in headers(view).items() if it.path.startswith(start) or start.startswith(it.path)]


def names_in(view: StateView, start: str) -> list[str]:
    """Return the names of the former grants of the roles in the auth method at a path."""
    return [name for name, it in headers(view).items() if it.role.startswith(start)]


def place_of(view: StateView, header: Header) -> Place | None:
    """Return the mount at the path of a former grant; None if there is none."""
    namespace, within = view.namespaces.descend(view.namespace, header.path)
    home = view.within(namespace)
    mount = home.router.locate(within).mount
    if mount is None:
        return None
    return Place(home, mount, namespace.path.removeprefix(view.namespace.path) + mount.path)


def as_record(view: StateView, name: str, subject: Subject, place: Place) -> Grant | None:
    """Return a former grant as a record, with its rules on that mount; None if its policy is gone or has expired."""
    stored = PolicyStore.of(view).read(name)
    if stored is None:
        return None
    header = header_of(name, stored.text)
    # These are the grant's own rules, without the copies and without rules that were added by hand.
    granted = stored.parsed.grant
    if header is None or granted is None:
        return None
    # A record's paths start within the mount. `place.start` is the mount's path from this namespace, such as "secret/".
    rules = {each.path.removeprefix(place.start): each for each in granted.rules if each.path.startswith(place.start)}
    capabilities = {}
    needing_approval = {}
    for path, rule in rules.items():
        if rule.capabilities:
            capabilities[path] = sorted(rule.capabilities)
        if rule.control_group:
            needing_approval[path] = list(rule.control_group.factors[0].capabilities)
    terms = Terms(capabilities, needing_approval, granted.data_rule.removeprefix(place.start))
    approvers = Identities.of(view).groups.named(header.approval) if terms.controlled else None
    return Grant(
        name,
        subject,
        header.level,
        place.mount.uuid,
        header.path.removeprefix(place.start),
        terms,
        granted_by=header.by,
        # Jumps of the wall clock after `granted_ns` bring an expiry forward (`core/state/clock.py`). `read` has already
        # applied the jumps until now, so they must not count again.
        granted_ns=view.now_ns,
        expires_ns=stored.expires_ns,
        approvers_id=approvers.id if approvers else "",
    )


def delete(view: StateView, name: str) -> None:
    """End a former grant. Its random name stays in its carrier or role, where it means nothing.

    What somebody has added by hand stays as an ordinary policy, unless it gives access to the grant's mount. Otherwise the
    end of a grant could lift a `deny`.
    """
    store = PolicyStore.of(view, with_expired=True)
    # A grant with an approval has a second policy, for its approvers. That has `parsed.grant` unless it was edited.
    approving = store.read(name + APPROVERS)
    stored = store.read(name)
    if approving and approving.parsed.grant:
        _delete_policy(view, approving.name)
    if stored is None:
        return
    if text := _remaining_document(view, stored):
        written = store.write(name, text, view.now_ns, cas=stored.version, ahead_ns=view.ahead_ns)
        # The remaining policy keeps the grant's expiry. `granted_ns` is the present for the same reason as in `as_record`.
        granted_ns = view.now_ns if stored.expires_ns else 0
        store.put(structs.replace(written, expires_ns=stored.expires_ns, granted_ns=granted_ns))
        emit(view, "policy/write", f"sys/policies/acl/{name}", name=name, version=written.version)
    else:
        _delete_policy(view, name)


def _delete_policy(view: StateView, name: str) -> None:
    PolicyStore.of(view).delete(name)
    emit(view, "policy/delete", f"sys/policies/acl/{name}", name=name)


def _remaining_document(view: StateView, stored: StoredPolicy) -> str:
    """Return a document with the denials of a grant's policy, and its rules for other mounts; empty if it has none."""
    header = header_of(stored.name, stored.text)
    if header is None or not is_edited(stored.text):
        return ""
    place = place_of(view, header)
    # If the mount is gone, the first segment of the grant's path stands for it.
    mount_start = place.start if place else header.path.partition("/")[0] + "/"
    rules = sorted(stored.parsed.all_rules, key=lambda each: each.line)
    kept = [each for each in rules if is_denial(permissions_of(each)) or not each.path.startswith(mount_start)]
    text = _source_of(kept, stored.text)
    # Keep the author's own lines, if they parse to exactly the kept rules. `without_lines` drops the line numbers.
    with suppress(InvalidPolicy):
        if without_lines(rules_of(text)) == without_lines(kept):
            return f"{_REMAINING_TITLE}{text.strip()}\n" if kept else ""
    # The document cannot be cut into rules by lines, as with two rules in one line. Then only its denials stay.
    return _denials_document(kept)


def _source_of(rules: list[Rule], document: str) -> str:
    """Return the lines of these rules of a document, without the grant's comments. A rule ends where the next begins."""
    lines = document.split("\n")
    starts = sorted({each.line for each in rules_of(document)})  # Lines are counted from 1.
    after_last = len(lines) + 1
    next_starts = dict(pairwise([*starts, after_last]))
    chosen: list[str] = []
    for start in sorted({each.line for each in rules}):
        chosen += lines[start - 1 : next_starts[start] - 1]
    return "\n".join(line for line in chosen if not line.lstrip().startswith((COPY_MARK, _HEADER_START)))


def _denials_document(rules: list[Rule]) -> str:
    """Return a new document with the denials among these rules; empty if there are none."""
    paths = [dumps(each.path, ensure_ascii=False) for each in rules if is_denial(permissions_of(each))]
    if not paths:
        return ""
    return _REMAINING_TITLE + "".join(f'path {each} {{ capabilities = ["deny"] }}\n' for each in paths)
