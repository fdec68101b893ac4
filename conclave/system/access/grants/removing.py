"""Removes the grants of a person, a group or a role (the *grantee*) at a path, and tells what access remains.

A *grant* gives one level of access, such as `read`, to an *object*: a secret, a folder, a role or a key (`core/grants/`).

The removal itself is one small atomic step. It comes first, so it works even if the object no longer exists, or if the
preview of its effects fails (`preview.py`). The rest of this module only words the response.
"""

from functools import partial
from typing import Any, Final

from conclave.client.spelling import nearest
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.context.targets import located
from conclave.core.grants.endings import end_grant
from conclave.core.grants.held import load_named
from conclave.core.grants.records import SubjectKind
from conclave.core.grants.store import Grants
from conclave.core.policy.rules import Policy, Rule
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import MountContext, Operation
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.system.access.grants import preview
from conclave.system.access.grants.held import Held, held_by, require_assigning, require_deleting
from conclave.system.access.grants.levels import doubt_about, object_at
from conclave.system.access.grants.subjects import Grantee
from conclave.system.access.logins import name_of
from conclave.system.access.reader import PIECE, Reader

PATHS_SHOWN_MAX: Final = 10


class Removal:
    """One removal."""

    def __init__(self, reader: Reader, grantee: Grantee, path: str) -> None:
        self._reader = reader
        self._grantee = grantee
        self._path = path
        self._preview = preview.Preview(reader)

    async def run(self, ctx: RequestContext, *, is_dry: bool) -> dict[str, Any]:
        """Remove the grants unless `is_dry`, and return the response. `ctx` is that of the request."""
        if is_dry:
            gone, policies = self._find(self._reader.ctx)
        else:
            gone, policies = await ctx.atomically(self._remove)
        if gone:
            await self._describe(gone, policies)
            summary = f"loses the grant to {' and '.join(each.grant.level for each in gone)} {self._path}"
        else:
            await self._describe_nothing()
            summary = f"has no grant at {self._path}"
        data = self._preview.data(self._grantee.name, f"{self._grantee.words} {summary}.", is_changed=bool(gone))
        return data | {"removed": [each.grant.name for each in gone]}

    def _find(self, ctx: RequestContext) -> tuple[list[Held], list[Policy]]:
        """Return the grants to end, and a `Policy` with the rules of each; raises `PermissionDenied`."""
        require_assigning(ctx, self._grantee)
        gone = [each for each in held_by(ctx.view, self._grantee.subjects(ctx)) if each.path == self._path]
        for each in gone:
            require_deleting(ctx, each.grant.name)
        return gone, list(filter(None, (load_named(ctx.view, each.grant.name) for each in gone)))

    def _remove(self, step: MountContext) -> tuple[list[Held], list[Policy]]:
        ctx = core_context(step)
        gone, policies = self._find(ctx)
        for each in gone:
            end_grant(ctx.view, each.grant.name)
        return gone, policies

    # -- wording --

    async def _describe(self, gone: list[Held], policies: list[Policy]) -> None:
        # Only a grant for secrets has a `data_rule`. The others are for a role or a key, which may have issued credentials.
        if any(not each.grant.terms.data_rule for each in gone):
            self._preview.note(
                "No lease is revoked: credentials and certificates from this grant stay valid until they end."
            )
        try:
            # A *holder* is a set of policies and grants that apply together, such as those of one of the grantee's logins.
            # Each holder is compared with and without the removed grants.
            holders = await self._grantee.holders(self._reader)
            await self._preview.compare_grants(holders, policies, [], partial(self._remarks, policies))
            await self._note_other_role_ids(gone[0].place.mount.uuid, gone[0].grant.path)
        except RequestError:
            # The reader's notes go into the response's field `incomplete`, and the preview's notes into `notes`.
            self._reader.note("The remaining access is not checked; run `access who`.")

    async def _describe_nothing(self) -> None:
        """Add the notes for a path where the grantee has no grant: where its grants are, and what else gives access here.

        Raises:
            InvalidRequest: the path is a mistake. After a success, the client would believe that the access has ended.
        """
        reader = self._reader
        paths = sorted({each.path for each in held_by(reader.view, self._grantee.subjects(reader.ctx))})
        similar = [each for each in paths if each.strip("/").lower() == self._path.strip("/").lower()]
        if similar:
            raise InvalidRequest(f"{self._grantee.name} has no grant at {self._path}, but at {similar[0]}")
        if paths:
            self._preview.note(f"The grants of {self._grantee.name} are at {', '.join(paths[:PATHS_SHOWN_MAX])}.")
        _, location = located(reader.view, self._path)
        if location.mount is None:
            # If the path resembles that of a grant, it is probably mistyped. `object_at` below then raises the error.
            meant_path = await reader.ctx.in_thread(partial(nearest, self._path, paths))
            if not meant_path:
                self._preview.note(f"Nothing is mounted at {self._path}. Grants end with their mount.")
                return
        found = await object_at(reader, self._path)
        # This notes a secret or folder that does not exist yet, and raises for a role or key that does not exist.
        self._preview.note(await doubt_about(reader, found))
        await self._note_other_role_ids(found.place.mount.uuid, self._path.removeprefix(found.place.start))
        # The highest level includes all others, so its rules cover every request that a grant here could have allowed.
        widest_level = list(found.kind.levels)[-1]
        terms = found.terms(widest_level)
        rules = tuple(Rule(found.place.start + path, frozenset(names)) for path, names in terms.capabilities.items())
        holders = await self._grantee.holders(reader)
        widest = [Policy("", rules)]
        # Nothing changes, so the comparison serves only for its remarks about what still gives access.
        unchanged = [(each, each) for each in holders]
        await self._preview.compare(unchanged, widest, partial(self._remarks, widest))

    async def _remarks(self, policies: list[Policy], case: preview.Case) -> list[str]:
        """Name what still gives access where the grants did. `Preview` ends each sentence with the names of the holders."""
        # `case` has some holders' ACL before and after the removal. For each operation that a rule of `policies` allows,
        # a typical path is tested against the ACL afterwards. A *giver* is a policy or grant that still allows the operation,
        # in words such as "policy ops". The final note is then "The policy ops still gives read there to kate, bob."
        still_given: dict[str, set[Operation]] = {}
        rules = [rule for each in policies for rule in each.all_rules]
        # `places` splits a rule's pattern where other rules apply, too. `steps` iterates within the preview's budget.
        async for rule, pattern in case.comparison.steps(await preview.places(case, rules)):
            for operation, path in preview.requests_at(rule, pattern):
                for giver in preview.givers(self._reader, case.after, operation, path):
                    still_given.setdefault(giver, set()).add(operation)
        remarks = [
            f"The {giver} still gives {', '.join(sorted(each))} there to" for giver, each in sorted(still_given.items())
        ]
        # A removed grant may have demanded an approval. A row that loses "read with approval" and gains "read" shows that.
        if any(f"{name} with approval" in row["loses"] for row in case.rows for name in row["gains"]):
            remarks.append("Warning: a wider rule then applies without the approval, to")
        return remarks

    async def _note_other_role_ids(self, mount_uuid: str, path: str) -> None:
        """Add a note if another entity of the grantee's AppRole still has a grant at this path.

        Each role id has its own entity. So after a role has got a new id, tokens from the former id keep the grants of the
        former entity, which this removal does not reach.
        """
        reader = self._reader
        person = self._grantee.person
        if person is None:
            return
        roles = {(it.mount.accessor, it.name) for it in person.logins if it.mount.type == "approle"}
        if not roles:
            return
        async for grant in cooperatively(Grants(reader.view).at(mount_uuid, path), PIECE):
            if grant.subject.kind is not SubjectKind.ENTITY:
                continue
            entity = reader.entity(grant.subject.id)
            if entity is None or grant.path != path or entity.id in person.entity_ids:
                continue
            for alias in reader.identities.aliases_of(entity):
                mount = reader.view.router.auth_mounts.get(alias.mount_accessor)
                if mount and (mount.accessor, name_of(mount, alias)) in roles:
                    reader.note(
                        f"Tokens from another role id keep their grant here. Repeat this with the name {entity.id}."
                    )
