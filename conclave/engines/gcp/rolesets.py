"""Rolesets: Google service accounts that the engine creates, and whose keys or access tokens it hands out.

A roleset's *bindings* are the IAM roles of its account, by resource. If they change, the roleset gets a new account and the
old one is deleted, so that the old keys and tokens stop working.

Storing a change only schedules the removals at Google, as *tasks*. Each handler then runs its tasks with `finish_now`, and
the leader repeats those that fail (`accounts.py`). A *cleanup* is the stored description of such a removal (`cleanups.py`).
"""

import re
from http import HTTPStatus
from typing import Annotated, Final

from msgspec import Meta, structs

from conclave.engines.gcp import accounts, cleanups
from conclave.engines.gcp.accounts import AccountFields, AccountOperations
from conclave.engines.gcp.bindings import among
from conclave.engines.gcp.cleanups import Cleanup
from conclave.engines.gcp.own_account import check_not_own
from conclave.engines.gcp.policies import Change, held_roles
from conclave.engines.gcp.records import ROLESETS, Account
from conclave.providers.google.api import Google, Rejected, ServiceAccount, is_temporary, lagging, result
from conclave.providers.google.credentials import PROJECT_ID, account_name
from conclave.providers.google.mounts import google_of
from conclave.sdk import (
    Context,
    InvalidRequest,
    MountContext,
    RequestError,
    Response,
    common,
    hints,
    keeps_omitted,
    operation,
)
from conclave.sdk.connectors.http_client import Reply
from conclave.sdk.connectors.locks import latest
from conclave.sdk.formats import clean_value

_NAME_CHARACTERS: Final = 14
"""The part of a roleset's name that fits into the 30 characters of an account's id."""
_DISPLAY_CHARACTERS_MAX: Final = 100


@common("project", "secret_type", "bindings", "token_scopes")
@keeps_omitted
class WriteRoleset(AccountFields):
    """The fields of a roleset. Fields that are left out keep their values."""

    project: Annotated[
        str | None,
        Meta(description="Required for a new roleset. The id of the service account's project; cannot be changed."),
    ] = None


class RolesetOperations(AccountOperations):
    """The paths below `roleset`."""

    @operation("roleset/{name}", update=WriteRoleset)
    async def write_roleset(self, ctx: MountContext, name: str, body: WriteRoleset) -> Response:
        """Create or change a roleset: a generated service account with `bindings` (required). New bindings replace it."""
        path = ROLESETS.path(name)
        accounts.check_name(name)
        async with accounts.rotation_of(path).lock(ctx):
            # `latest` reads in a new step, which fails if the leadership or the token was lost while waiting for the lock.
            old = await latest(ctx, path, Account)
            if old:
                # This rejects the account with which the mount itself calls Google.
                await check_not_own(ctx, old.email)
            new = structs.replace(await accounts.changed(ctx, old, body), project=_project(old, body.project))
            if not any(new.bindings.values()):
                raise InvalidRequest("bindings are required for a roleset, with at least one role")
            if old and old.bindings == new.bindings:
                tasks = await ctx.atomically(lambda step: accounts.replace(step, path, old, new))
            else:
                tasks = await _with_new_account(ctx, name, old, new)
        return Response(warnings=await self.finish_now(ctx, tasks))

    read_roleset = ROLESETS.reader("Return a roleset.", lambda account: accounts.described(account, "project"))

    @operation("roleset/{name}", delete=True)
    async def delete_roleset(self, ctx: MountContext, name: str) -> Response:
        """Delete a roleset with its service account and bindings. Its keys and tokens stop working."""
        return await self.delete_account(ctx, ROLESETS.path(name))

    list_rolesets = ROLESETS.lister("List the rolesets.", at=("roleset", "rolesets"), title="Rolesets")

    @operation("roleset/{name}/rotate", update=True)
    @hints(title="Rotate the account", destroys="All keys and access tokens of this roleset stop working.")
    async def rotate_roleset(self, ctx: MountContext, name: str) -> Response:
        """Replace the service account of a roleset."""
        path = ROLESETS.path(name)
        async with accounts.rotation_of(path).lock(ctx):
            old = await latest(ctx, path, Account)
            if old is None:
                raise accounts.missing(path)
            await check_not_own(ctx, old.email)
            # From here on, an error emits the event of a failed rotation. `accounts.replace` emits that of a success.
            accounts.rotation_of(path).emit_on_failure(ctx)
            tasks = await _with_new_account(ctx, name, old, old)
        return Response(warnings=await self.finish_now(ctx, tasks))

    @operation("roleset/{name}/rotate-key", update=True)
    @hints(title="Rotate the key", destroys="")
    async def rotate_roleset_key(self, ctx: MountContext, name: str) -> Response:
        """Replace the key with which a roleset gets its access tokens. Earlier tokens stay valid."""
        return await self.rotate_key(ctx, ROLESETS.path(name))


def _project(old: Account | None, sent: str | None) -> str:
    project = clean_value(sent or "")
    if old:
        if project not in ("", old.project):
            raise InvalidRequest(f"cannot change project for existing role set (old: {old.project})")
        return old.project
    if not PROJECT_ID.fullmatch(project):
        raise InvalidRequest("project argument is required for new role set, and must be the id of a project")
    return project


async def _with_new_account(ctx: MountContext, name: str, old: Account | None, wanted: Account) -> list[str]:
    """Create an account with its bindings and key, and store the roleset; return the tasks of `accounts.replace`."""
    google = google_of(ctx)
    # This call only proves that the policy of each resource can be read. Otherwise it could not be cleaned up either.
    await held_roles(google, email="", bindings=wanted.bindings)
    task = cleanups.new_task(ctx)
    email = _new_email(ctx, name, wanted.project)
    # The cleanup is committed before anything is created, so that a crash leaves no account behind. `store` cancels it.
    await cleanups.begin(ctx, task, Cleanup(email, wanted.bindings, wanted.project))
    account = None
    change = Change(google, email)
    try:
        account = await _create(google, wanted.project, email, name)
        await change.grant(wanted.bindings, is_new=True)
        new = structs.replace(wanted, email=account.email, unique_id=account.unique_id)
        # Only a roleset for access tokens gets a key here. With `is_new`, both calls allow for Google's delay in showing
        # the new account.
        new = await accounts.with_token_key(ctx, google, new, is_new=True)
    except RequestError as error:
        # Roll back only what may have happened: the roles that were sent, and the account, unless Google has rejected its
        # creation. A cleanup without a project deletes no account.
        is_creation_rejected = account is None and isinstance(error, Rejected)
        project = "" if is_creation_rejected else wanted.project
        await cleanups.roll_back(ctx, task, Cleanup(email, among(wanted.bindings, change.sent), project))
        raise

    def store(step: MountContext) -> list[str]:
        cleanups.cancel(step, task)
        return accounts.replace(step, ROLESETS.path(name), old, new)

    return await ctx.atomically(store)


def _new_email(ctx: Context, name: str, project: str) -> str:
    """Return an address of Vault's form, with random digits instead of the time: no other account has it."""
    stem = re.sub(r"[^a-z0-9-]+", "-", name.lower())[:_NAME_CHARACTERS]
    domain, _, project_name = project.rpartition(":")  # A project's id can have a domain: "example.com:shop".
    number = int.from_bytes(ctx.random(8)) % 10**10
    return f"vault{stem}-{number:010}@{project_name}{'.' + domain if domain else ''}.iam.gserviceaccount.com"


async def _create(google: Google, project: str, email: str, name: str) -> ServiceAccount:
    details = {"displayName": f"Conclave roleset {name}"[:_DISPLAY_CHARACTERS_MAX]}
    value = {"accountId": email.partition("@")[0], "serviceAccount": details}

    def repeats(reply: Reply) -> bool:
        """Tell whether to retry. A project that is full has the same status as one that is throttled, but stays full."""
        return is_temporary(reply) and b"Maximum number of service accounts" not in reply.body

    reply = await google.call("POST", "iam", f"v1/projects/{project}/serviceAccounts", value, repeats=repeats)
    if reply.status != HTTPStatus.CONFLICT:
        return result(reply, ServiceAccount)
    path = f"v1/{account_name(project, email)}"  # An earlier attempt has created it.
    # Google may not show the account yet. So `lagging` repeats the call for a while, and `is_late` makes a remaining
    # failure a temporary error instead of `Rejected`.
    return result(await google.call("GET", "iam", path, repeats=lagging()), ServiceAccount, is_late=True)
