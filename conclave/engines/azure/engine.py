"""The operations of the azure engine: its configuration, its roles, and the credentials that it leases.

A credential is either a new application of Azure with its service principal (`applications.py`), or a new password of an
application that stays (`passwords.py`). That application is a foreign one (`application_object_id`), or one that the engine
has created for the role (`persist_app`).

The *account* is the one with which the mount itself logs in to Azure. `ROOT_SECRET` writes and rotates its client secret, and
`check_not_own` keeps roles from handing out passwords of its application.
"""

from typing import Annotated, Final, override

from msgspec import Meta, Struct

from conclave.engines.azure import applications, passwords
from conclave.engines.azure.applications import APPLICATIONS, Application, Work
from conclave.engines.azure.own_account import check_not_own, risks_of_role
from conclave.engines.azure.roles import ROLES, Role, WriteRole, as_written, changed, described, resolved
from conclave.providers.azure.account import (
    ACCOUNT_PATH,
    COMPARED_ACCOUNT,
    Account,
    AccountFields,
    account_of,
    described_account,
    node_variable,
    write_account,
)
from conclave.providers.azure.resource_ids import check_guid
from conclave.providers.azure.rotation import CHECKED_SCHEDULE, ROOT_SECRET, retried_alone, run_root_task
from conclave.providers.azure.session import Session
from conclave.sdk import (
    Context,
    Engine,
    HeldLease,
    InvalidRequest,
    Later,
    Lease,
    MountContext,
    Response,
    Spelling,
    common,
    hints,
    keeps_omitted,
    operation,
)
from conclave.sdk.connectors.deletions import ConnectionDeletion
from conclave.sdk.connectors.locks import latest
from conclave.sdk.crypto import new_uuid
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import Recoverable
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.risks import Reviewed
from conclave.sdk.formats import NANOSECONDS

TARGET: Final = "azure"
"""The name of the external system, which all leases of a mount share as their target."""
PASSWORD_SECONDS: Final = 10 * 365 * 86_400
"""The lifetime of a password in Azure without `explicit_max_ttl`, as in Vault; its lease removes it earlier."""
REPORTED_ROLES: Final = roles_in("roles/", is_lower_case=True)


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration besides the account. New fields come last, with defaults."""

    subscription_id: str = ""


class Credential(Struct, frozen=True, array_like=True):
    """The data of a lease: the name of its application or password, whose record has the ids."""

    role: str
    name: str
    is_password: bool
    expires_ns: int  # of the password in Azure; 0 if that is unknown


@common("subscription_id", "tenant_id", "client_id", "client_secret")
@keeps_omitted
class WriteConfig(AccountFields):
    """The fields of `config`. Fields that are left out keep their values."""

    subscription_id: Annotated[
        str | None,
        Meta(
            description="Required, unless the node has `AZURE_SUBSCRIPTION_ID`. "
            "The subscription in which role names are looked up."
        ),
    ] = None


class Azure(Engine):
    """Service principals of Azure."""

    type = "azure"
    # `access grant` offers the level `use` for a role, which permits reading its credentials.
    grantable = (usable("roles/{name}", {"creds/{name}": "read"}),)
    # A request for credentials that waits for an approval runs only if its role has not changed meanwhile.
    subjects = (Subject("creds/{name}", role="roles/"),)
    # A role can be copied back from a snapshot. `as_written` turns the data of its read into the fields of a write.
    recoverable = (Recoverable("roles/{name}", fields=as_written),)
    spellings = (Spelling("creds/{name}", str.lower),)
    # Reports cover the roles, an invalid rotation schedule, and each role that has the mount's own application.
    reported = (REPORTED_ROLES, CHECKED_SCHEDULE)
    reviewed = (Reviewed(REPORTED_ROLES, risks_of_role),)
    importer = "conclave.engines.azure.importing:AzureImporter"
    calls_outside = True
    # A restore keeps a client secret that was rotated since the snapshot. It reports one that it sets back.
    compared = (COMPARED_ACCOUNT,)

    # -- configuration --

    @operation("config", update=WriteConfig)
    def write_config(self, ctx: MountContext, body: WriteConfig) -> Response | Later:
        """Set or change the subscription, and the account that creates service principals."""
        return ROOT_SECRET.write(ctx, body, self._store_config)

    def _store_config(self, ctx: MountContext, body: WriteConfig) -> Response:
        account = write_account(ctx, body)
        ROOT_SECRET.save(ctx, body, is_disabled=account.disable_automated_rotation)
        if body.subscription_id is not None:
            ctx.storage.put("config", Config(check_guid(body.subscription_id, "subscription_id")))
        _subscription(ctx)  # This raises if neither the configuration nor the node's environment has one.
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without the client secret."""
        account = ctx.storage.get(ACCOUNT_PATH, Account) or Account(root_password_ttl=0)
        config = ctx.storage.get("config", Config) or Config()
        return Response(
            described_account(account) | ROOT_SECRET.described(ctx) | {"subscription_id": config.subscription_id}
        )

    @operation("config", delete=ConnectionDeletion)
    async def delete_config(self, ctx: MountContext, body: ConnectionDeletion) -> Response:
        """Revoke all leases, and then delete the configuration. If a revocation fails, the configuration stays."""

        def delete(step: MountContext) -> Response:
            step.storage.delete("config")
            step.storage.delete(ACCOUNT_PATH)
            ROOT_SECRET.forget(step)
            return Response()

        if not (ctx.storage.exists("config") or ctx.storage.exists(ACCOUNT_PATH)):
            return Response()
        async with body.revoking(ctx, TARGET):
            return await ctx.atomically(delete)

    @operation("rotate-root", update=True)
    @hints(
        title="Rotate the client secret", destroys="The current password is removed, and nobody can read the new one."
    )
    async def rotate(self, ctx: MountContext) -> Response:
        """Replace the client secret with one that only Conclave knows; that takes about a minute."""
        return await ROOT_SECRET.rotate_root(ctx)

    # -- roles --

    @operation("roles/{name}", update=WriteRole)
    async def write_role(self, ctx: MountContext, name: str, body: WriteRole) -> Response:
        """Create or change a role. It needs `azure_roles`, `azure_groups` or `application_object_id`."""
        async with applications.role_lock(ctx, name):
            azure = _session(ctx)
            # `latest` reads in a new step, so it sees what was written during the wait for the lock.
            before = await latest(ctx, ROLES.path(name), Role) or Role()
            role = await resolved(azure, _subscription(ctx), changed(before, body))
            check_not_own(ctx, role)
            if before.persist_app:  # The write would change or delete its application.
                check_not_own(ctx, before)
            if role.is_static and (role.azure_roles or role.azure_groups):
                ctx.advise("azure_roles and azure_groups have no effect with application_object_id")
            if role.persist_app:
                role = await applications.persist(azure, name.lower(), role, before)

            def store(step: MountContext) -> Response:
                step.storage.put(ROLES.path(name), role)
                if before.application and not role.application:  # The role gives up its own application.
                    step.schedule(APPLICATIONS + before.application, step.now_ns, is_cleanup=True)
                return Response()

            return await ctx.atomically(store)

    read_role = ROLES.reader("Return a role.", described)

    @operation("roles/{name}", delete=True)
    @hints(destroys="With persist_app, the role's application is deleted, and its passwords stop working.")
    async def delete_role(self, ctx: MountContext, name: str) -> Response:
        """Delete a role, and its application if it has `persist_app`. Other credentials stay until their leases end."""
        async with applications.role_lock(ctx, name):
            role = await latest(ctx, ROLES.path(name), Role)
            if role is not None and role.application:
                await applications.release(_session(ctx), role.application)
            await ctx.atomically(lambda step: step.storage.delete(ROLES.path(name)))
        return Response()

    list_roles = ROLES.lister("List the roles.")

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        return ctx.storage.exists(ACCOUNT_PATH) if path == "config" else ROLES.exists(ctx, path)

    # -- credentials --

    # Clients send a read, but it stores a lease. So it declares `writes`, and runs on the leader.
    @operation("creds/{name}", read=True, writes=True)
    @hints(title="Generate credentials")
    async def credentials(self, ctx: MountContext, name: str) -> Response:
        """Create a service principal or a password for a role; it is deleted when its lease ends."""
        role = ROLES.get(ctx, name)
        if role is None:
            raise InvalidRequest(f"role '{name.lower()}' does not exist")
        check_not_own(ctx, role)
        ctx.note_use(REPORTED_ROLES, name)
        azure = _session(ctx)
        expires_ns = ctx.wall_ns + (role.explicit_max_ttl or PASSWORD_SECONDS) * NANOSECONDS
        held = Credential(
            role=name.lower(),
            name=f"vault-{new_uuid(ctx.random)}",
            is_password=bool(role.application_object_id),  # A role with `persist_app` has this id, too.
            expires_ns=expires_ns,
        )
        lease = await ctx.begin_lease(held, ttl_seconds=role.ttl, max_ttl_seconds=role.lease_max_ttl, target=TARGET)
        if held.is_password:
            client_id = role.application_id
            secret = await passwords.issue(azure, held.name, role, expires_ns)
        else:
            work = Work(azure, Application(held.name, ctx.now_ns, permanently_delete=role.permanently_delete))
            client_id, secret = await work.issue(role, expires_ns)
        return Response({"client_id": client_id, "client_secret": secret}, lease=lease)

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        held = lease.read(Credential)
        # Azure takes a while to show a change everywhere. The core would take that error for an outage, and stop the mount's
        # other jobs. With `retried_alone`, only this job waits.
        with retried_alone():
            if held.is_password:
                await passwords.revoke(_session(ctx), held.name)
            else:
                await applications.revoke(_session(ctx), held.name)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew a lease, but not beyond the expiry of its password in Azure."""
        held = lease.read(Credential)
        role = ROLES.get(ctx, held.role)
        if role is None:
            raise InvalidRequest(f"role '{held.role}' does not exist during renewal")
        check_not_own(ctx, role)
        max_ttl = role.lease_max_ttl or ctx.mount.max_lease_ttl_seconds
        if held.expires_ns:
            # The password expires at a date of the wall clock, so the start of the lease is converted to a date, too.
            issued_ns = ctx.date_of(lease.issued_ns, lease.arrived_ns)
            password_seconds = (held.expires_ns - issued_ns) // NANOSECONDS
            max_ttl = min(max_ttl, max(1, password_seconds))
        return ctx.renewed(lease, ttl_seconds=role.ttl, max_ttl_seconds=max_ttl)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        if task.startswith(APPLICATIONS):
            with retried_alone():
                await applications.continue_work(_session(ctx), task.removeprefix(APPLICATIONS))
        else:
            await run_root_task(ctx, task)


def _session(ctx: MountContext) -> Session:
    return Session(ctx, account_of(ctx))


def _subscription(ctx: Context) -> str:
    config = ctx.storage.get("config", Config) or Config()
    subscription = config.subscription_id or node_variable(ctx, "AZURE_SUBSCRIPTION_ID")
    if not subscription:
        raise InvalidRequest("subscription_id is required: write it to the mount's config")
    return check_guid(subscription, "subscription_id")
