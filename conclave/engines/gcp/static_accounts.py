"""Static accounts: existing service accounts. The engine manages their bindings and its own keys, and never deletes them.

*Bindings* are the IAM roles that a service account gets on resources. A write adds them at Google before it stores its
record. So it first commits a *cleanup*: a task that takes these roles back if the write fails or the leader is lost
(`cleanups.py`). The cleanup covers only the roles that the write may have added itself, not those that the account had.
"""

from typing import Annotated

from msgspec import Meta, structs

from conclave.engines.gcp import accounts, cleanups
from conclave.engines.gcp.accounts import AccountFields, AccountOperations
from conclave.engines.gcp.bindings import among, without
from conclave.engines.gcp.own_account import check_not_own
from conclave.engines.gcp.policies import Change, held_roles
from conclave.engines.gcp.records import STATIC_ACCOUNTS, Account
from conclave.providers.google.mounts import google_of
from conclave.sdk import MountContext, RequestError, Response, common, hints, keeps_omitted, operation
from conclave.sdk.connectors.locks import latest, locked


@common("service_account_email", "secret_type", "bindings", "token_scopes")
@keeps_omitted
class WriteStaticAccount(AccountFields):
    """The fields of a static account. Fields that are left out keep their values."""

    service_account_email: Annotated[
        str | None, Meta(description="Required in the first write. An existing service account; cannot be changed.")
    ] = None


class StaticAccountOperations(AccountOperations):
    """The paths below `static-account`."""

    @operation("static-account/{name}", update=WriteStaticAccount)
    async def write_static_account(self, ctx: MountContext, name: str, body: WriteStaticAccount) -> Response:
        """Create or change a static account: an existing service account that gets keys or tokens."""
        path = STATIC_ACCOUNTS.path(name)
        accounts.check_name(name)
        async with accounts.rotation_of(path).lock(ctx):
            old = await latest(ctx, path, Account)
            new = await accounts.changed(ctx, old, body)
            if old:
                accounts.check_same_email(old.email, body.service_account_email)
            else:
                found = await accounts.existing_account(google_of(ctx), body.service_account_email)
                new = structs.replace(new, project=found.project_id, email=found.email, unique_id=found.unique_id)
            await check_not_own(ctx, new.email)  # The mount must not hand out the account as which it acts.
            # Cleanups take this lock, too. Otherwise one could remove a role that `_apply` has just found to be present.
            async with locked(ctx, [new.email], cleanups.SUBJECT):
                tasks = await _apply(ctx, path, old, new)
        return Response(warnings=await self.finish_now(ctx, tasks))

    read_static_account = STATIC_ACCOUNTS.reader(
        "Return a static account.", lambda account: accounts.described(account, "service_account_project")
    )

    @operation("static-account/{name}", delete=True)
    async def delete_static_account(self, ctx: MountContext, name: str) -> Response:
        """Delete a static account with its bindings. The service account stays, and so do keys until their leases end."""
        return await self.delete_account(ctx, STATIC_ACCOUNTS.path(name))

    list_static_accounts = STATIC_ACCOUNTS.lister(
        "List the static accounts.", at=("static-account", "static-accounts"), title="Static accounts"
    )

    @operation("static-account/{name}/rotate-key", update=True)
    @hints(title="Rotate the key", destroys="")
    async def rotate_static_key(self, ctx: MountContext, name: str) -> Response:
        """Replace the key with which a static account gets its access tokens. Earlier tokens stay valid."""
        return await self.rotate_key(ctx, STATIC_ACCOUNTS.path(name))


async def _apply(ctx: MountContext, path: str, old: Account | None, wanted: Account) -> list[str]:
    """Add the missing roles and key, and store the record. Return the tasks that remove what only the old record had."""
    google = google_of(ctx)
    task = cleanups.new_task(ctx)
    added = without(wanted.bindings, await held_roles(google, wanted.email, wanted.bindings))
    change = Change(google, wanted.email)
    if added:
        await cleanups.begin(ctx, task, cleanups.Cleanup(wanted.email, added))
    try:
        await change.grant(added, is_new=old is None)
        new = wanted if old else await accounts.with_token_key(ctx, google, wanted)
    except RequestError:
        # `change.sent` has the roles that Google has added, or may still add. Only those are taken back.
        await cleanups.roll_back(ctx, task, cleanups.Cleanup(wanted.email, among(added, change.sent)))
        raise

    def store(step: MountContext) -> list[str]:
        if added:
            cleanups.cancel(step, task)
        return accounts.replace(step, path, old, new)

    return await ctx.atomically(store)
