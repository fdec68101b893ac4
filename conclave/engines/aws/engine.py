"""The aws engine: its declarations, the routes that issue credentials, and the hooks for leases and scheduled tasks.

The base classes have the routes of the configuration and the roles. `users.py` creates IAM users, and `sessions.py` the
temporary credentials of STS. `sdk/engine/base.py` has the details of each class attribute.
"""

from typing import Final, override

import msgspec

from conclave.engines.aws import static_roles, users
from conclave.engines.aws.config import ROOT_KEY, Config, ConfigOperations, client_of, lease_times
from conclave.engines.aws.own_account import OWN_USER_TASK, find_own_user
from conclave.engines.aws.roles import IAM_USER, ROLES, RoleOperations, as_written, credential_type
from conclave.engines.aws.sessions import Issue, Session, issue_session, warn_of_unused
from conclave.providers.aws import ROOT_TASK
from conclave.sdk import HeldLease, InvalidRequest, Lease, MountContext, Step, exists_in, hints, operation
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import OWNS_ACCOUNT, Recoverable
from conclave.sdk.engine.reports import roles_in
from conclave.sdk.engine.restores import Compared, Loss, Rotated, taking
from conclave.sdk.engine.risks import Reviewed
from conclave.sdk.formats import NANOSECONDS

REPORTED_ROLES: Final = roles_in("role/", area="roles/")


class Aws(ConfigOperations, RoleOperations, static_roles.StaticRoleOperations):
    """Credentials for AWS: IAM users, assumed roles, federation and session tokens, and static roles."""

    type = "aws"
    # `access grant` offers the level `use` for a role, which gives these capabilities at these paths.
    grantable = (
        usable("roles/{name}", dict.fromkeys(("creds/{name}", "sts/{name}"), "read update")),
        usable("static-roles/{name}", {"static-creds/{name}": "read"}),
    )
    # If a request for credentials waits for an approval, it then runs only if its role has not changed meanwhile.
    subjects = (
        Subject("creds/{name}", role="roles/"),
        Subject("sts/{name}", role="roles/"),
        Subject("static-creds/{name}", role="static-roles/"),
    )
    # Both kinds of roles can be read in a loaded snapshot. Only one without an `obstacle` can be copied back from there.
    recoverable = (
        Recoverable("roles/{name}", fields=as_written),
        Recoverable("static-roles/{name}", obstacle=OWNS_ACCOUNT),
    )
    # These two paths serve the same request, so a `deny` at one holds at both. A read and an update count as one request.
    same_routes = using_routes = (("creds/{name}", "sts/{name}"),)
    # `sys/reports` lists both kinds of roles, and checks static roles for unsafe settings.
    reported = (REPORTED_ROLES, static_roles.REPORTED_STATIC_ROLES)
    reviewed = (Reviewed(static_roles.REPORTED_STATIC_ROLES, static_roles.risks_of_static_role),)
    importer = "conclave.engines.aws.importing:AwsImporter"
    calls_outside = True
    # Writes and jobs import these lazily. A main process imports them when it loads the mount.
    libraries = ("conclave.sdk.connectors.http_pool", "botocore.auth", "botocore.credentials", "encodings.utf_8_sig")
    # A restore would set these keys back to those of the snapshot. `sdk/engine/restores.py` says how it keeps the live ones.
    compared = (
        ROOT_KEY.compared(Config, endpoints=lambda it: (it.iam_endpoint, it.sts_endpoint, *it.sts_fallback_endpoints)),
        Compared(
            loss=Loss.STATIC_CREDENTIALS,
            path="static-role/",
            record_type=static_roles.StaticRole,
            values=lambda role: [role.key],
            name=lambda name, _: f"static-roles/{name}",
            rotated=Rotated(
                # The mount sends this key nowhere, so the user counts without an address.
                logins=lambda _, role: [] if role.is_deleting else [role.user_id],
                # The restored role keeps these fields of the live one.
                merge=taking("key", "previous_id", "due_ns", "rotated_ns"),
                # This task cleans up after an unfinished rotation. It runs after the restore.
                tasks=lambda _, role: [role.attempt_path],
                # An imported or older record has no `rotated_ns`, so the time is derived from the next rotation.
                rotated_ns=lambda role: role.rotated_ns or role.due_ns - role.rotation_period * NANOSECONDS,
            ),
        ),
    )
    # The web interface does not offer this route.
    unlisted = ("sts/",)

    # Even a read creates credentials, so `writes=True` makes it run on the leader.
    @operation("creds/{name}", read=Issue, update=Issue, writes=True)
    @hints(title="Generate credentials", belongs_to="roles")
    async def credentials(self, ctx: MountContext, name: str, body: Issue) -> Step:
        """Create an IAM user or a session, as the role says."""
        return await _issue(ctx, name, body, is_sts=False)

    @operation("sts/{name}", read=Issue, update=Issue, writes=True)
    async def sts(self, ctx: MountContext, name: str, body: Issue) -> Step:
        """Create credentials like `creds/`. With the deprecated `policy`, a role gives a federation token, not a user."""
        return await _issue(ctx, name, body, is_sts=True)

    # For policies, the first write of `config/root` is a `create`. Other paths do not tell `create` from `update`.
    exists = exists_in(setting="config/root")

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> None:
        """Delete an IAM user. STS cannot revoke a session."""
        held: users.User | Session = msgspec.msgpack.decode(lease.data, type=users.User | Session)
        if isinstance(held, users.User):
            await users.revoke(ctx, held)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew the lease of an IAM user, which has no expiry of its own."""
        times = lease_times(ctx)
        return ctx.renewed(lease, ttl_seconds=times.ttl_seconds, max_ttl_seconds=times.max_ttl_seconds)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Rotate a key that is due, or clean up after an interrupted change. A task is named like its record."""
        if task.startswith(users.CLAIMS):  # A claim is the record that reserves a user's name for a lease.
            await users.clean_up(ctx, task)
        elif task == ROOT_KEY.schedule_task:
            await ROOT_KEY.run_schedule(ctx)
        elif task == OWN_USER_TASK:
            await find_own_user(ctx, client_of)
        elif task == ROOT_TASK:  # A rotation of the mount's own key was interrupted.
            await ROOT_KEY.resume(ctx)
        else:  # The task is the path of a static role, or of an attempt to rotate its key.
            await static_roles.run_task(ctx, task)


async def _issue(ctx: MountContext, name: str, body: Issue, *, is_sts: bool) -> Step:
    role = ROLES.get(ctx, name)
    if role is None:
        raise InvalidRequest(f'Role "{name}" not found')
    ctx.note_use(REPORTED_ROLES, name)
    kind = credential_type(role, is_sts=is_sts)
    warn_of_unused(ctx, body, kind)
    if kind == IAM_USER:
        return await users.issue(ctx, name, role)
    return await issue_session(ctx, name, role, kind, body)
