"""The order of `sys/access/revoke`: block a person, end what they hold, and list what remains.

A *person* is an entity with its logins, or a login that has no entity yet (`people.py`). To *block* them is to disable that
entity. What they *hold* are their secret ids, tokens, leases and requests for approval. Each such change is an `Action`
(`revocation.py`), and a row of the response. It is "refused" if the client could not make it with a direct request.

A `Reader` (`reader.py`) shows only the records that the client may read, and collects remarks for the response.
"""

import re
from functools import partial
from itertools import batched
from typing import Final

from conclave.core.background.job_runner import JobRunner
from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.local_node import LocalNode
from conclave.core.tokens.store import TokenRecord
from conclave.formats.network.user_names import without_realm
from conclave.sdk.cooperative import cooperatively
from conclave.sdk.engine import MountContext, Response, Step
from conclave.sdk.errors import InvalidRequest
from conclave.system.access import revocation
from conclave.system.access.exposure.remaining import refreshed, remaining
from conclave.system.access.namesakes import note_namesakes
from conclave.system.access.people import Person, command_in, entity_id_of, find_person
from conclave.system.access.reader import BATCH_TOKENS, PIECE, Reader
from conclave.system.access.revocation import CHANGED_AT_ONCE, Action

_FOR_PEOPLE: Final = frozenset({"github", "ldap", "oidc", "okta", "radius"})
"""The auth methods at which people log in with an account of an external provider."""
_CHECKED: Final = "Checked in this namespace and below: their tokens and leases, and logins with a similar name."
_NOT_DONE: Final = {
    ("login", "refused"): "The logins stay open: your token may not disable the entity, or needs an approval for that.",
    ("secret-id", "refused"): "Secret ids stay: your token may not destroy them, or needs an approval.",
    ("token", "refused"): "Tokens and their leases stay: your token may not revoke them, or needs an approval.",
    ("approval", "refused"): "Your token may not withdraw requests for approval. Those of a blocked person cannot run.",
    ("lease", "failed"): "The accounts of some leases are not removed yet. The server keeps trying.",
}
"""The sentences about actions that were not done, by the kind and the status of the action."""


async def revoke(
    node: LocalNode,
    jobs: JobRunner,
    ctx: RequestContext,
    name: str,
    replaced: list[str],
    *,
    is_dry: bool,
    allows_self: bool,
) -> Step:
    """Revoke a person's access, and return the request's last atomic step, which builds the response.

    Args:
        replaced: the paths of remaining rows that the client has dealt with; see `remaining`.
        is_dry: only list the actions, and whether the client may perform them.
        allows_self: go on even if the client's own token is one of the person's.

    Raises:
        InvalidRequest: the name is not that of one person, or the client would lock itself out. Nothing was changed.
    """
    reader = await Reader.open(ctx)
    person = await find_person(reader, name)
    # A login has no `alias_name` if many people share it.
    is_shared_role = person.entity is None and not person.logins[0].alias_name
    if is_shared_role:
        raise InvalidRequest(f"many can log in with {person.logins[0].path}; name one of them, or delete that role")
    own_token = _own_login_token(ctx, person)
    is_self = own_token is not None
    if is_self and not is_dry and not allows_self:
        raise InvalidRequest(f"your own token is one of {person.name!r}; to lock yourself out, set allow_self=true")
    actions = revocation.blocking(person)
    remaining_rows = None
    # The block comes first, so that the person gets nothing new meanwhile. But a client that blocks itself could not go on.
    if not is_dry and not is_self:
        await _perform(node, ctx, actions)
        reader = await refreshed(node, reader)
    # If the block was performed above, its status is no longer "planned", so `_ordered` skips it.
    actions += [each async for each in revocation.endings(reader, person)]
    await _note_other_logins(reader, person)
    locking_out: list[Action] = []
    checked = [_CHECKED]
    if is_dry:
        await _judge(ctx, actions)
    else:
        immediate, locking_out = _ordered(actions, own_token)
        await _perform(node, ctx, immediate)
        await revocation.await_leases(jobs, actions)
        rows, searched = await remaining(node, reader, person, replaced)
        remaining_rows = [each.shown() for each in rows]
        checked = checked + searched

    def conclude(step: MountContext) -> Response:
        revocation.perform(locking_out, core_context(step))
        core_context(step).keep_response_out_of_log()  # It can be larger than an entry.
        about = {"name": person.name, "dry_run": is_dry, "is_self": is_self, "checked": checked}
        shown = [each.shown() for each in actions]
        return Response({**_remarks(reader, actions), **about, "actions": shown, "remaining": remaining_rows})

    return conclude


def _own_login_token(ctx: RequestContext, person: Person) -> TokenRecord | None:
    """Return the person's token with which the client's own token would end; None if the client is somebody else."""
    entity_ids = person.entity_ids
    if not entity_ids:  # The person may have an entity all the same, which is hidden from the client.
        entity_id = entity_id_of(person, ctx)
        entity_ids = {entity_id} if entity_id else set()
    return revocation.login_token(ctx.view, ctx.token_record, entity_ids)


async def _judge(ctx: RequestContext, actions: list[Action]) -> None:
    async for action in cooperatively(actions, PIECE):
        action.status = "planned" if action.is_permitted(ctx) else "refused"


def _ordered(actions: list[Action], own_token: TokenRecord | None) -> tuple[list[Action], list[Action]]:
    """Split the planned actions into those to perform at once, and those that lock the client out.

    The latter must wait for the last step, because each step needs the client's token. They are the block (of the kind
    "login"), and the revocations of the tokens that end with `own_token`.
    """
    immediate: list[Action] = []
    locking_out: list[Action] = []
    for action in actions:
        if action.status != "planned":
            continue
        if own_token and (action.kind == "login" or action.login_token == own_token.name):
            locking_out.append(action)
        else:
            immediate.append(action)
    return immediate, locking_out


def _remarks(reader: Reader, actions: list[Action]) -> dict[str, list[str]]:
    """Return the reader's remarks by kind. Sentences about the actions that were not done come first in `incomplete`."""
    results = {(each.kind, each.status) for each in actions}
    not_done = [text for result, text in _NOT_DONE.items() if result in results]
    remarks = {}
    for kind, notes in reader.remarks.items():
        # The usual remark, that batch tokens are not listed, is left out. Those of a blocked entity stop working, and
        # `remaining` finds the others that the person has created in the audit logs.
        remarks[kind] = [note for note in notes if note != BATCH_TOKENS]
    remarks["incomplete"] = not_done + remarks["incomplete"]
    return remarks


async def _perform(node: LocalNode, ctx: RequestContext, actions: list[Action]) -> None:
    # An action is either an inner write, which another route's handler serves, or a function that runs in a step.
    writes = [each for each in actions if each.write is not None]
    for some in batched(writes, CHANGED_AT_ONCE, strict=False):
        await revocation.send(node, ctx, some)
    changes = [each for each in actions if each.write is None]
    for some in batched(changes, CHANGED_AT_ONCE, strict=False):
        await ctx.atomically(partial(revocation.perform, some))


async def _note_other_logins(reader: Reader, person: Person) -> None:
    """Add remarks about the ways in which the person may still get in, although their entity is blocked."""
    # Logins with a similar name.
    others = await note_namesakes(reader, person, "access revoke", "is not blocked")

    # Tokens that have the person's name as their display name, but do not end with the person's tokens.
    names = {each.name for each in person.logins} | {without_realm(person.name)}
    shown = {re.sub("[^a-z0-9-]", "-", f"token-{each.lower()}") for each in names}  # as the token method spells them
    async for token in reader.tokens():
        if token.display_name.lower() in shown and not revocation.login_token(reader.view, token, person.entity_ids):
            command = command_in(reader.view, "token revoke", "-accessor", token.accessor)
            reader.note(f"A token named {token.display_name} stays. If it was made for them, run `{command}`.")

    # Auth methods at which no login of the person is known, but where they may have an account.
    covered = {each.mount.accessor for each in (*person.logins, *others)}
    if any(each.kind == "user" for each in person.logins):
        for mount in reader.view.router.auth_mounts.values():
            # If the client may not list the auth methods, `may` adds a remark that says so instead.
            if mount.type in _FOR_PEOPLE and mount.accessor not in covered and reader.may("auth methods", "sys/auth"):
                reader.caveat(
                    f"A first login at {mount.path} is not blocked, nor one under another name. "
                    "Close the person's account at its provider."
                )
