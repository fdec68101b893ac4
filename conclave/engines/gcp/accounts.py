"""The fields and steps that the operations on rolesets, static accounts and impersonated accounts share.

A *record* here is a stored roleset or static account (`Account`). A roleset owns a service account that the engine has
created; a static account names an existing one. `replace` stores a change, and only schedules the removals at Google as
tasks. The request then runs those tasks itself (`finish_now`), and the leader repeats the ones that have failed.

A record's *bindings* are the IAM roles that the engine gives its service account, by resource. A record hands out either keys
(`KEYS`) or access tokens (`TOKENS`). For tokens, the engine keeps one key of the service account: the *token key*.
A record's `path` is its kind and its name, such as "roleset/web".
"""

import re
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.engines.gcp import cleanups, records
from conclave.engines.gcp.bindings import as_text, read_bindings
from conclave.engines.gcp.own_account import check_not_own
from conclave.engines.gcp.records import KEYS, ROLESET, TOKENS, Account, TokenKey
from conclave.providers.google.api import SETTLE_SECONDS, Google, Rejected, ServiceAccount, lagging, result
from conclave.providers.google.credentials import ACCOUNT_ID, account_name
from conclave.providers.google.keys import adopt, create_key, retire
from conclave.providers.google.mounts import GoogleMount, google_of
from conclave.sdk import MULTILINE, NOT_SECRET, InvalidRequest, MountContext, Response, one_of, read_as_map
from conclave.sdk.connectors.locks import latest
from conclave.sdk.formats import NANOSECONDS, clean_value
from conclave.sdk.rotation import RESUME_SECONDS, Rotation

NAME_CHARACTERS_MAX: Final = 128
SCOPES_MAX: Final = 64
_SCOPE: Final = re.compile(r"[!-~]{1,256}")
_NAME: Final = re.compile(r"\w([\w.-]*\w)?", re.ASCII)


class AccountFields(Struct):
    """The fields that rolesets and static accounts share."""

    secret_type: Annotated[
        str | None,
        Meta(description="`service_account_key`, or `access_token` by default; cannot be changed."),
        NOT_SECRET,
        one_of("access_token", "service_account_key"),
    ] = None
    bindings: Annotated[
        str | None,
        Meta(description='Roles on resources, as HCL or JSON: `resource "NAME" { roles = […] }`.'),
        MULTILINE,
        read_as_map(as_text),
    ] = None
    token_scopes: Annotated[
        list[str] | None,
        Meta(description="Required for the type `access_token`. The OAuth scopes of the tokens."),
        NOT_SECRET,
    ] = None


def check_name(name: str) -> None:
    """Check the name of a new record, or raise `InvalidRequest`."""
    if len(name) > NAME_CHARACTERS_MAX or not _NAME.fullmatch(name):
        raise InvalidRequest(
            f"a name has up to {NAME_CHARACTERS_MAX} letters, digits and underscores, with dots and dashes between them"
        )


def read_scopes(sent: list[str]) -> list[str]:
    """Return the scopes of access tokens, or raise `InvalidRequest`."""
    scopes = [scope for each in sent if (scope := clean_value(each))]
    if not scopes:
        raise InvalidRequest("token_scopes must be provided for generating access tokens")
    if len(scopes) > SCOPES_MAX or not all(map(_SCOPE.fullmatch, scopes)):
        raise InvalidRequest(f"token_scopes has at most {SCOPES_MAX} scopes, each without spaces")
    return scopes


async def changed(ctx: MountContext, before: Account | None, sent: AccountFields) -> Account:
    """Return a record with the shared fields of a write, or raise `InvalidRequest`."""
    account = before or Account(sent.secret_type or TOKENS)
    if account.secret_type not in (TOKENS, KEYS):
        raise InvalidRequest(f'invalid "secret_type" value: "{account.secret_type[:64]}"')
    if sent.secret_type and sent.secret_type != account.secret_type:
        raise InvalidRequest("cannot change secret_type after creation")
    if account.secret_type == TOKENS:
        scopes = read_scopes(account.scopes if sent.token_scopes is None else sent.token_scopes)
        account = structs.replace(account, scopes=scopes)
    elif sent.token_scopes:
        ctx.warn("ignoring token_scopes, only valid for the secret type 'access_token'")
    if (text := sent.bindings) is not None:
        account = structs.replace(account, bindings=await ctx.in_thread(lambda: read_bindings(text)))
    return account


def missing(path: str) -> InvalidRequest:
    """Return the error for a record that does not exist."""
    kind, _, name = path.partition("/")
    return InvalidRequest(f'{kind.replace("-", " ")} "{name}" does not exist')


async def existing_account(google: Google, email: str | None) -> ServiceAccount:
    """Return a service account that somebody else has created, perhaps just now.

    Raises:
        InvalidRequest: Google does not show it.
    """
    email = clean_value(email or "")
    if not ACCOUNT_ID.fullmatch(email):
        raise InvalidRequest("service_account_email is required, and must be the email address of a service account")
    # With `lagging`, the call is repeated for a while after a 404 or 403, because Google may not show a new account yet.
    reply = await google.call("GET", "iam", f"v1/{account_name('', email)}", repeats=lagging())
    try:
        return result(reply, ServiceAccount)
    except Rejected as error:
        raise InvalidRequest(
            f'service account "{email}" should exist, and the mount needs iam.serviceAccounts.get on it: {error}'
        ) from None


def check_same_email(stored: str, sent: str | None) -> None:
    """Reject a write that names another service account."""
    if sent and clean_value(sent).lower() != stored.lower():
        raise InvalidRequest("cannot update email")


async def with_token_key(ctx: MountContext, google: Google, account: Account, *, is_new: bool = False) -> Account:
    """Create a token key at Google, and return the record with it. A record that hands out keys is returned unchanged.

    Pass the result to `replace` as `new`; otherwise a task removes the key again. `is_new` means that the service account
    was just created, so that Google may not know it yet.
    """
    if account.secret_type != TOKENS:
        return account
    new = await create_key(ctx, google, account.service_account, is_new=is_new)
    return structs.replace(account, token_key=TokenKey(new.key, new.credentials))


def rotation_of(path: str) -> Rotation:
    """Return the lock and the events of a roleset or a static account."""
    _, _, name = path.partition("/")
    return Rotation(path, "gcp/rotate", path, metadata={"name": name}, subject=cleanups.SUBJECT)


def replace(step: MountContext, path: str, old: Account | None, new: Account | None) -> list[str]:
    """Store or delete a record, and schedule the removal of what only the old one has. Return those tasks."""
    old_key = old and old.token_key
    new_key = new and new.token_key
    if new_key and new_key != old_key:
        adopt(step, new_key.key)  # This cancels the removal that `create_key` has scheduled.
    if new:
        records.save(step.storage, path, new)
    elif old:
        records.forget(step.storage, path, old)
    if old is None:
        return []
    if new and (new.email, new_key) != (old.email, old_key):  # A new service account or token key is a rotation.
        rotation_of(path).emit(step)
    deletes_account = path.startswith(ROLESET) and (new is None or new.email != old.email)
    return _schedule_removals(step, old, new, deletes_account=deletes_account)


def _schedule_removals(step: MountContext, old: Account, new: Account | None, *, deletes_account: bool) -> list[str]:
    """Schedule and return the tasks that remove the old service account, or else its replaced key and bindings."""
    due_ns = step.now_ns + RESUME_SECONDS * NANOSECONDS  # The leader waits, because the request runs the tasks first.
    if deletes_account:  # Its keys go with it.
        repeat_ns = step.now_ns + SETTLE_SECONDS * NANOSECONDS  # Until then, Google may still hide a recent account.
        # A cleanup with a project removes the bindings, and deletes the account.
        cleanup = cleanups.Cleanup(old.email, old.bindings, project=old.project, due_ns=due_ns, repeat_ns=repeat_ns)
        return [_plan_cleanup(step, cleanup)]
    tasks = []
    new_key = new.token_key if new else None
    if old.token_key and old.token_key != new_key:
        retire(step, old.token_key.key, due_ns)
        tasks.append(old.token_key.key.task)
    new_bindings = new.bindings if new else {}
    if old.bindings != new_bindings:
        # A cleanup without a project keeps the account, and the roles that the stored records still want.
        tasks.append(_plan_cleanup(step, cleanups.Cleanup(old.email, old.bindings, due_ns=due_ns)))
    return tasks


def _plan_cleanup(step: MountContext, cleanup: cleanups.Cleanup) -> str:
    task = cleanups.new_task(step)
    cleanups.plan(step, task, cleanup)
    return task


def described(account: Account, project_field: str) -> dict[str, object]:
    """Return the fields of a record for a read."""
    optional = {"bindings": account.bindings, "token_scopes": account.scopes}
    shown = {"secret_type": account.secret_type, "service_account_email": account.email, project_field: account.project}
    return {**shown, **{name: value for name, value in optional.items() if value}}


class AccountOperations(GoogleMount):
    """The operations that are the same for rolesets and static accounts."""

    async def delete_account(self, ctx: MountContext, path: str) -> Response:
        """Delete a record, and remove what it has at Google."""
        async with rotation_of(path).lock(ctx):
            tasks = await ctx.atomically(lambda step: replace(step, path, step.storage.get(path, Account), None))
        return Response(warnings=await self.finish_now(ctx, tasks))

    async def rotate_key(self, ctx: MountContext, path: str) -> Response:
        """Replace the key with which a record gets its access tokens."""
        async with rotation_of(path).lock(ctx):
            # `latest` fails if the leadership or the token was lost during the wait for the lock.
            old = await latest(ctx, path, Account)
            if old is None:
                raise missing(path)
            if old.secret_type != TOKENS:
                raise InvalidRequest("cannot rotate key: only the secret type access_token has one")
            await check_not_own(ctx, old.email)
            rotation_of(path).emit_on_failure(ctx)
            new = await with_token_key(ctx, google_of(ctx), old)
            tasks = await ctx.atomically(lambda step: replace(step, path, old, new))
        return Response(warnings=await self.finish_now(ctx, tasks))
