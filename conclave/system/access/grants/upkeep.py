"""Keeps the stored grants in today's form: converts those of release 0.6.0, deletes void ones, and follows a kv upgrade.

A *grant* gives its *subject*, which is an entity, a group or a role, a level of access to an object in a mount. It may
require an approval for that access. Today it is a record (`core/grants/records.py`).

A *former* grant is one that release 0.6.0 has stored as a policy, with a comment called its *header*. Either a role assigns
that policy, or a *carrier* does: a group whose only member is the subject (`core/grants/former.py`). A grant is *void* once
it has expired or lost its mount.

Nothing here decides a request. A former grant means the same before its conversion, and a void one permits nothing.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import batched
from typing import Final

from msgspec import structs

from conclave.cluster.errors import ClusterError
from conclave.cluster.features import Feature
from conclave.core.context.request_context import RequestContext, Runtime
from conclave.core.grants import former
from conclave.core.grants.endings import homes_of
from conclave.core.grants.records import Grant, Subject, SubjectKind
from conclave.core.grants.store import Grants, Place
from conclave.core.identity.entities import Identities
from conclave.core.identity.groups import Group
from conclave.core.local_node import LocalNode
from conclave.core.policy.former_grants import Header, header_of
from conclave.core.policy.rules import APPROVERS
from conclave.core.policy.store import PolicyStore
from conclave.core.request.inner_reads import InnerRead
from conclave.core.request.namespace_routing import open_namespaces
from conclave.core.routing.mounts import Mount
from conclave.core.scope import Scope
from conclave.core.state.view import StateView
from conclave.formats.durations import NANOSECONDS
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import Engine
from conclave.sdk.errors import RequestError, Unavailable
from conclave.sdk.names import GRANT_GROUPS, GRANT_POLICIES, GRANT_POLICY
from conclave.sdk.registry import load_modules
lazy from conclave.core.grants.levels import terms_of
lazy from conclave.system.access.grants import upgrade

PAUSE_SECONDS: Final = 3600
RETRY_SECONDS: Final = 10
UPGRADE_CHECK_SECONDS: Final = 1
CHANGED_AT_ONCE: Final = 16
READ_AT_ONCE: Final = 64
CONVERTED_BY_REQUEST_MAX: Final = 32
"""A request converts the grants on its mount in one step. With more, it must wait for the job."""
FORMER_TEXT_SECONDS: Final = 30 * 24 * 3600
"""For so long after its conversion, `conclave report` can tell how a grant has changed."""

type _Subjects = Mapping[str, Sequence[Subject]]
"""By the name of a policy: those who were given it as a grant, the most probable one first."""


async def keep_grants(node: LocalNode, scope: Scope) -> None:
    """Wait until the cluster's upgrade allows grants as records, and then `tidy` periodically until the scope ends."""
    while node.membership.cluster_version() < Feature.GRANTS.version:  # noqa: ASYNC110  # Nothing announces the version.
        await asyncio.sleep(UPGRADE_CHECK_SECONDS)
    while True:
        is_done = False
        with suppress(RequestError, ClusterError):  # during a restore
            is_done = await tidy(node, scope)
        await asyncio.sleep(PAUSE_SECONDS if is_done else RETRY_SECONDS)


async def tidy(node: LocalNode, scope: Scope) -> bool:
    """Visit each open namespace once; return False if a visit has failed."""
    is_done = True
    async for view in cooperatively(open_namespaces(node.reading()), 1):
        try:
            await _Visit(node, scope, view).run()
        except RequestError, ClusterError:  # under overload, or it was sealed meanwhile
            is_done = False
    return is_done


class _Visit:
    """The work in one namespace."""

    def __init__(self, node: LocalNode, scope: Scope, view: StateView) -> None:
        self._node = node
        self._scope = scope
        self._view = view

    async def run(self) -> None:
        view = self._view
        # Both sources yield None for each other group or policy, so that the reading can pause.
        carriers = [each async for each in cooperatively(former.carriers(view), READ_AT_ONCE) if each]
        headers = dict([each async for each in cooperatively(former.read_headers(view), READ_AT_ONCE) if each])
        if headers:
            await self._convert_all(headers, carriers)
        # This follows the conversion, because a carrier keeps each policy that still exists.
        await self._change_each(_clear_carrier, [each.id for each in carriers])
        # Once no former grant is left, a record says so, and `may_exist` is False.
        if former.may_exist(view):
            await self._change_once(former.note_none_left)
        await self._sweep_outdated()

    async def _sweep_outdated(self) -> None:
        grants = Grants(self._view)
        outdated = [
            grant.name
            async for grant in cooperatively(grants.all(), READ_AT_ONCE)
            if _is_outdated(self._view, grants, grant)
        ]
        await self._change_each(_sweep, outdated)

    async def _convert_all(self, headers: Mapping[str, Header], carriers: Sequence[Group]) -> None:
        view = self._view
        runtime = self._node.pipeline.runtime
        await load_modules("conclave.system.access.grants.upgrade")
        reader = await upgrade.own_reader(view, runtime)
        subjects = _carried(carriers)
        # A former grant is an *orphan* if it has lost its subject: that was deleted, or Terraform has taken the policy from
        # the role. Converting it would give the subject the access again. Deleting it could take access from others: the
        # role's existing tokens still name the policy, and somebody may have assigned it by hand. So it stays a policy as
        # long as anybody holds it in these ways, and is deleted afterwards.
        orphans = list[str]()
        async for name, header in cooperatively(headers.items(), READ_AT_ONCE):
            if place := former.place_of(view, header):
                await place.view.load_engines([place.mount])
            given = _given_to(runtime, view, subjects, name, header)
            subjects[name] = [each for each in given if not await upgrade.is_deleted(reader, each)]
            if not subjects[name] and _is_unedited(view, name):
                orphans.append(name)
        held = await upgrade.still_held(reader, {name: headers[name] for name in orphans})
        # `held` has the orphans that must stay, each with an empty list of subjects, so `_convert` makes no record of them.
        # But a grant only seems an orphan if its role's auth method has moved. Its list has that role, so it is converted.
        await self._change_each(partial(_convert, runtime, subjects | held), headers)
        await self._change_each(_end_unedited, [name for name in orphans if name not in held])

    async def _change_once(self, change: Callable[[StateView], None]) -> None:
        """Commit a change that concerns the whole namespace, and so needs no name."""
        await self._change_each(lambda view, _name: change(view), [""])

    async def _change_each(self, change: Callable[[StateView, str], None], names: Iterable[str]) -> None:
        for some in batched(names, CHANGED_AT_ONCE, strict=False):
            if not await self._node.commit(self._scope, partial(_in_namespace, self._view.namespace.id, change, some)):
                raise Unavailable("a change of grants was not committed")
            await asyncio.sleep(0)  # A step without changes does not wait.


def _in_namespace(
    namespace_id: str, change: Callable[[StateView, str], None], names: Iterable[str], root: StateView
) -> None:
    view = root.of(namespace_id)
    if not view or view.is_sealed:  # The namespace was deleted or sealed meanwhile.
        return
    for name in names:
        # `above` is `of` for a namespace that is known to exist. It does not mean the parent.
        change(root.above(namespace_id), name)


# -- void grants --


def _is_outdated(view: StateView, grants: Grants, grant: Grant) -> bool:
    """Tell whether `_sweep` has work to do on a grant."""
    # A grant that `only_binds` has already lost its rights, and remains only for the approval that it requires.
    if _has_lost_mount(view, grants, grant) and not grant.only_binds:
        return True
    return _is_useless(view, grants, grant) or (_is_old(view, grant) and bool(grants.former_text(grant.name)))


def _is_useless(view: StateView, grants: Grants, grant: Grant) -> bool:
    """Tell whether a grant can be deleted: it has expired, or has lost its mount and requires no approval that must stay."""
    # A jump of the clock can end a grant early, but may be corrected later. So only the stored expiry counts here.
    if 0 < grant.expires_ns <= view.now_ns:
        return True
    return _has_lost_mount(view, grants, grant) and not grants.keeps_approval(grant)


def _has_lost_mount(view: StateView, grants: Grants, grant: Grant) -> bool:
    has_lost_role = grant.subject.kind is SubjectKind.ROLE and grant.subject.mount_uuid not in view.router.by_uuid
    return has_lost_role or grants.place_of(grant) is None


def _is_old(view: StateView, grant: Grant) -> bool:
    return grant.granted_ns + FORMER_TEXT_SECONDS * NANOSECONDS <= view.now_ns


def _sweep(view: StateView, name: str) -> None:
    """Delete a void grant, or end its rights if its approval must stay. Drop an old grant's former policy text."""
    grants = Grants(view)
    if grant := grants.get(name):
        if _is_useless(view, grants, grant):
            grants.delete(grant)
        elif _has_lost_mount(view, grants, grant):
            grants.end_rights(grant)
        elif _is_old(view, grant):
            grants.drop_former_text(name)


# -- the grants of release 0.6.0 --


def convert_on(ctx: RequestContext, view: StateView, mount_path: str) -> None:
    """Convert the former grants on a mount before it moves or changes its version, because their rules could not follow.

    If the mount is an auth method, this converts the grants of its roles. Orphans are deleted: their rules have fixed paths,
    which could permit more after the change.

    Raises:
        Unavailable: it has some, and the upgrade is not finished, or they are too many for one step.
    """
    # A grant on the mount can be stored in this namespace or in one above it. `start` is the path from there to here.
    for home, start in homes_of(view):
        path = start + mount_path
        # `names_on` finds the grants whose rules reach into the mount, and `names_in` those of its roles.
        found = [*former.names_on(home, path), *former.names_in(home, path)]
        names = [name for name in found if PolicyStore.of(home).exists(name)]
        if names:
            ctx.require(Feature.GRANTS, "this change of a mount with grants")
            unedited = [name for name in names if _is_unedited(home, name)]
            _convert_now(ctx.runtime, home, unedited)


def _convert_now(runtime: Runtime, view: StateView, names: Collection[str]) -> None:
    subjects = _carried(filter(None, former.carriers(view) if names else ()))
    headers = former.headers(view)
    subjects |= {name: _given_to(runtime, view, subjects, name, headers[name]) for name in names}
    if sum(bool(subjects[name]) for name in names) > CONVERTED_BY_REQUEST_MAX:
        raise Unavailable("the grants on this mount are still being converted after the upgrade; try again shortly")
    for name in names:
        _convert(runtime, subjects, view, name)
        _end_unedited(view, name)  # A policy that is still there could not be converted, such as an orphan.


def _carried(carriers: Iterable[Group]) -> dict[str, Sequence[Subject]]:
    """Return the `_Subjects` of the policies in carriers.

    Several carriers may have the same policy. A grant and its own carrier were both named after the subject, so the subject
    of a carrier whose name matches the policy's comes first.
    """
    found: defaultdict[str, list[Subject]] = defaultdict(list)
    for carrier in carriers:
        subject = former.subject_of(carrier)
        # For the carrier "grants-kate-SUFFIX", this is "grant-kate-".
        own_start = GRANT_POLICIES + carrier.name.removeprefix(GRANT_GROUPS).rpartition("-")[0] + "-"
        for name in carrier.policies:
            subjects = found[name]  # The policy gets an entry even if the carrier has lost its member.
            if not subject:
                continue
            if name.startswith(own_start):
                subjects.insert(0, subject)
            else:
                subjects.append(subject)
    return dict(found)


def _given_to(runtime: Runtime, view: StateView, carried: _Subjects, name: str, header: Header) -> Sequence[Subject]:
    """Return the members of a grant's carriers, or its role if that still has the policy."""
    if not header.role:
        return carried.get(name, ())
    location = view.router.locate(header.role)
    role = former.role_of(view, header)
    if location.mount is None:
        return []
    role_fields = InnerRead(view, runtime, location.mount, location.relative_path).data()
    if role is None or not role_fields:
        return []
    still_has_policy = name in role_fields.get("token_policies", ())
    return [role] if still_has_policy else []


def _is_unedited(view: StateView, name: str) -> bool:
    stored = PolicyStore.of(view, with_expired=True).read(name)
    return stored is not None and not former.is_edited(stored.text)


def _end_unedited(view: StateView, name: str) -> None:
    if _is_unedited(view, name):
        former.delete(view, name)


def _convert(runtime: Runtime, subjects: _Subjects, view: StateView, name: str) -> None:
    """Replace a former grant by a record, or delete it if it has ended. Leave an edited one, and an orphan."""
    stored = PolicyStore.of(view, with_expired=True).read(name)
    if stored is None:
        return
    header = header_of(name, stored.text)
    if header is None or former.is_edited(stored.text):
        return

    place = former.place_of(view, header)
    if place is None:  # Its mount is gone.
        former.delete(view, name)
        return
    has_expired = not PolicyStore.of(view).exists(name)
    if has_expired or _has_lost_object(runtime, header, place):
        former.delete(view, name)
        return

    is_orphan = not subjects[name]
    if is_orphan:
        return
    record = former.as_record(view, name, subjects[name][0], place)
    if record is None:
        return
    # A grant with an approval has a second policy, which a carrier gives to the group of its approvers.
    approvers = subjects.get(name + APPROVERS)
    if approvers is not None and record.has_approval:
        record = structs.replace(record, approvers_id=_approvers_among(approvers, record.approvers_id))
    former.delete(view, name)
    Grants(view).put(record, place.mount, stored.text)


def _has_lost_object(runtime: Runtime, header: Header, place: Place) -> bool:
    """Tell whether the role or the key that a grant lets its subject use was deleted.

    Release 0.6.0 has kept such a grant, which would then apply to a new object of the same name.
    """
    if header.level != "use" or place.view.is_sealed or place.view.engine_of(place.mount) is None:
        return False
    return InnerRead(place.view, runtime, place.mount, header.path.removeprefix(place.start)).data() is None


def _approvers_among(carried: Sequence[Subject], named_id: str) -> str:
    """Return the id of the group that was given the right to approve; "" if there is none.

    `named_id` is the group that now has the name in the grant's header. That may be another group than at the time of the
    grant, so it counts only if it is among the `carried` ones, which have the approvers' policy.
    """
    ids = [each.id for each in carried]
    if named_id in ids:
        return named_id
    return ids[0] if ids else ""


def _clear_carrier(view: StateView, group_id: str) -> None:
    """Remove the names of converted and ended grants from a carrier, and then the carrier if it has no other use."""
    groups = Identities.of(view).groups
    carrier = groups.find(group_id)
    if carrier is None:
        return
    subject = former.subject_of(carrier)
    kept = [name for name in carrier.policies if _is_needed(view, name, subject)]
    # If somebody has added further members to a carrier, the carrier itself is the subject of its grants.
    is_subject = subject is not None and subject.id == carrier.id
    if not (kept or is_subject or groups.parent_ids(group_id)):
        groups.delete(carrier)
    elif is_subject:
        # It must become an ordinary group: commands refuse the name of a carrier, so nobody could remove its grants.
        groups.save(structs.replace(former.as_ordinary(carrier), policies=kept))
    elif kept != carrier.policies:
        groups.save(structs.replace(carrier, policies=kept))


def _is_needed(view: StateView, name: str, subject: Subject | None) -> bool:
    """Tell whether a carrier must keep a policy's name, because its member would otherwise lose something.

    That applies to a policy that is no grant, to a former grant that is not converted, and to a converted grant whose
    record does not belong to this member.
    """
    grants = Grants(view)
    if not GRANT_POLICY.fullmatch(name):
        return True
    if subject is None:
        return False
    is_record = grants.policy(name) is not None
    return PolicyStore.of(view).exists(name) or (is_record and name not in grants.names_of(subject.id))


# -- another version of kv --


def adapt_grants(view: StateView, mount: Mount, engine: Engine) -> None:
    """Give the grants on a mount the rules that their levels need in its new engine."""
    for home, _ in homes_of(view):
        grants = Grants(home)
        # With an empty path, `near` yields all grants on the mount.
        for grant in list(grants.near(mount.uuid, "")):
            # kv has only one kind of object, so its `grantable` has one entry.
            terms = terms_of(engine.grantable[0], grant.path, grant.level, has_approval=grant.has_approval)
            adapted = structs.replace(grant, terms=terms)
            grants.put(adapted.without_rights() if grant.only_binds else adapted, mount)
