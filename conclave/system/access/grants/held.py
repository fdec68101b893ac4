"""Finds the grants of a subject, and checks that a client may change them.

A *grant* gives its *subject*, which is an entity, a group or a role, access to one object (ADR 0058). It is stored as a
record. A *former* grant is one that release 0.6.0 stored as a policy, and that is not converted yet
(`core/grants/former.py`).

A grant must not be a way around the client's own policies. So the `require` functions ask whether the client could make the
same change by writing a policy and assigning it. They send no request. Without a `name`, they ask about the prefix that the
names of all grants have.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from conclave.core.context.equivalents import permits
from conclave.core.context.request_context import RequestContext
from conclave.core.grants import former
from conclave.core.grants.records import Grant, Subject
from conclave.core.grants.store import Grants, Place
from conclave.core.policy.former_grants import header_of
from conclave.core.policy.store import PolicyStore
from conclave.core.state.view import StateView
from conclave.sdk.engine import Operation
from conclave.sdk.errors import permission_denied
from conclave.sdk.names import GRANT_GROUPS, GRANT_POLICIES
from conclave.system.access.grants.subjects import Grantee, new_name


class Held(NamedTuple):
    """A grant that is in force."""

    grant: Grant
    place: Place  # where its mount is now
    is_former: bool = False  # It is still a policy of release 0.6.0.

    @property
    def path(self) -> str:
        """The path of its object, as people type it."""
        return self.place.start + self.grant.path


def held_by(view: StateView, subjects: Iterable[Subject]) -> list[Held]:
    """Return the grants of some subjects."""
    grants = Grants(view)
    found = list[Held]()
    for subject in subjects:
        found += in_force(grants, grants.of(subject.id))
        found += filter(None, (former_held(view, name, subject) for name in former.names_of(view, subject)))
    return found


def in_force(grants: Grants, records: Iterable[Grant]) -> Iterator[Held]:
    """Yield the grants that have neither expired nor lost their mount."""
    for grant in records:
        if (place := grants.place_of(grant)) and not grants.is_void(grant):
            yield Held(grant, place)


def former_held(view: StateView, name: str, subject: Subject) -> Held | None:
    """Return a grant of release 0.6.0; None if it has expired, or nothing is mounted at its path."""
    stored = PolicyStore.of(view).read(name)
    header = header_of(name, stored.text) if stored else None
    place = former.place_of(view, header) if header else None
    if place is None:
        return None
    record = former.as_record(view, name, subject, place)
    return Held(record, place, is_former=True) if record else None


def require(ctx: RequestContext, path: str, operation: Operation, **fields: object) -> None:
    """Raise `PermissionDenied`, with the missing right, unless the client could send a request."""
    if not permits(ctx, path, operation, fields):
        raise permission_denied(f"this needs {operation.value!r} on {path}")


def require_writing(ctx: RequestContext, name: str = GRANT_POLICIES, document: str = "") -> None:
    """A grant gives what a policy could. So it needs the right to write one with its name and its rules."""
    require(ctx, f"sys/policies/acl/{name}", Operation.UPDATE, policy=document, cas=-1)  # -1: the policy is new


def require_deleting(ctx: RequestContext, name: str = GRANT_POLICIES) -> None:
    """A removal needs the right to delete a policy with the grant's name."""
    require(ctx, f"sys/policies/acl/{name}", Operation.DELETE)


def may_assign(ctx: RequestContext) -> bool:
    """Tell whether the client could give any policy to anybody with an entity, by a group of its own."""
    return permits(ctx, f"identity/group/name/{GRANT_GROUPS}", Operation.UPDATE)


def require_assigning(ctx: RequestContext, grantee: Grantee, name: str = GRANT_POLICIES) -> None:
    """A change of a subject's grants needs the right to assign a policy to it: in its role, or by a group."""
    if grantee.role:
        require(ctx, grantee.role.path, Operation.UPDATE, token_policies=[name])
    else:
        # The question is whether the client could create a group with the policy, and with the grantee as its only member.
        # No group is created, so zeros stand in for the random end of its name.
        group = new_name(GRANT_GROUPS, grantee.name, random=bytes(4))
        field = "member_group_ids" if grantee.group else "member_entity_ids"
        # The first subject is the grantee's own. A person has none before the first login.
        members = [each.id for each in grantee.subjects(ctx)[:1]] or [""]
        require(ctx, f"identity/group/name/{group}", Operation.UPDATE, **{"policies": [name], field: members})
