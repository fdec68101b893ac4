"""The ldap engine: it combines the operations of its parts, and passes each lease and task to the part that owns it.

* A *static role* rotates the password of an existing account (`static_roles.py`).
* A *dynamic role* creates entries for each lease, and deletes them at its end (`dynamic_roles.py`).
* A *library* lends existing accounts to one client at a time. Each *loan* has a lease (`library.py`).

`ROOT_ROTATION` rotates the password of the engine's own account.
"""

from typing import override

import msgspec

from conclave.engines.ldap.accounts import ROTATED_ACCOUNT, Account, check_not_own, find, run_password_task
from conclave.engines.ldap.config import ROOT_ROTATION, Config, ConfigOperations
from conclave.engines.ldap.dynamic_roles import (
    REPORTED_ROLES,
    DynamicLease,
    DynamicRoleOperations,
    renewed,
    revoke_entries,
)
from conclave.engines.ldap.library import REPORTED_LIBRARIES, LibraryLease, LibraryOperations, renewed_loan, revoke_loan
from conclave.engines.ldap.own_account import risks_of_library, risks_of_static_role
from conclave.engines.ldap.ownership import CLAIM_SECONDS, CLAIMS, Claim
from conclave.engines.ldap.static_roles import REPORTED_STATIC_ROLES, StaticRoleOperations
from conclave.engines.ldap.upgrades import CHECKED
from conclave.providers.ldap.rotation import ERASE_TASK, compared_bind
from conclave.sdk import Context, HeldLease, Lease, MountContext, Spelling, Step, Storage
from conclave.sdk.engine.levels import usable
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import OWNS_ACCOUNT, Recoverable
from conclave.sdk.engine.restores import Compared, Loss
from conclave.sdk.engine.risks import Reviewed
from conclave.sdk.formats import NANOSECONDS


class Ldap(ConfigOperations, StaticRoleOperations, DynamicRoleOperations, LibraryOperations):
    """Accounts of an LDAP directory: static roles, dynamic roles, and libraries for check-out."""

    # `Engine` in `sdk/engine/base.py` has the details of these attributes.
    type = "ldap"
    # `access grant` offers the level `use` on a role, which permits reading its credentials.
    grantable = (
        usable("role/{name...}", {"creds/{name}": "read"}),
        usable("static-role/{name...}", {"static-cred/{name}": "read"}),
    )
    # A check-in only uses the mount, so it does not stop a deletion of the mount that waits for an approval.
    transient_writes = ("*/check-in",)
    # If one of these requests waits for an approval, it runs only if its role or library is unchanged.
    subjects = (
        Subject("creds/{name...}", role="role/"),
        Subject("static-cred/{name...}", role="static-role/"),
        Subject("library/{name...}/check-out", role="library/"),
    )
    # Both kinds of role can be read in a loaded snapshot. Only a dynamic role can be copied back from there, because
    # writing a static role changes an external account.
    recoverable = (Recoverable("role/{name...}"), Recoverable("static-role/{name...}", obstacle=OWNS_ACCOUNT))
    # Names ignore case: handlers and policies see them in lower case.
    spellings = tuple(
        Spelling(f"{folder}/{{name...}}", str.lower)
        for folder in ("library", "library/manage", "role", "creds", "static-role", "static-cred", "rotate-role")
    )
    # The objects in `sys/reports`. `CHECKED` finds the stored ones that this release rejects or reads differently.
    reported = (REPORTED_ROLES, REPORTED_STATIC_ROLES, REPORTED_LIBRARIES, *CHECKED)
    # The objects whose unsafe settings are reported.
    reviewed = (
        Reviewed("config", lambda ctx, path: (ctx.storage.get(path, Config) or Config()).risks()),
        Reviewed(REPORTED_STATIC_ROLES, risks_of_static_role),
        Reviewed(REPORTED_LIBRARIES, risks_of_library),
    )
    importer = "conclave.engines.ldap.importing:LdapImporter"
    calls_outside = True
    libraries = ("ldap3", "encodings.idna")
    # The passwords that a snapshot may have in an outdated form: the engine's own, and those of the managed accounts.
    # A restore reports those that it sets back. `rotated` lets it keep the newer password instead.
    compared = (
        compared_bind(Config, "upndomain"),
        Compared(
            Loss.STATIC_CREDENTIALS,
            path="account/",
            record_type=Account,
            # The revocation of a dropped loan changes the password, too.
            values=lambda account: (account.password, account.next_password, account.loan),
            name=lambda _, account: f"{account.owner} ({account.username})",
            rotated=ROTATED_ACCOUNT,
        ),
    )
    # The core calls `sweep` for each record in this directory.
    swept = CLAIMS

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        # The result decides whether a write needs the capability `create` or `update`. With None, it is always `update`.
        kind, _, name = path.partition("/")
        if kind not in {"config", "static-role", "role", "library"} or name.endswith(("/check-out", "/check-in")):
            return None
        return ctx.storage.exists(path.lower())

    @override
    def check_account(self, ctx: Context, config: Config) -> None:
        # `config` is about to be written. If it names another account, no static role or library may manage that one.
        stored_account, _ = ROOT_ROTATION.login(ctx)
        if config.account != stored_account:
            check_not_own(config, find(ctx.storage, config.bind_name), find(ctx.storage, config.binddn))

    @override
    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step | None:
        held = _held(lease)
        if isinstance(held, LibraryLease):
            await revoke_loan(ctx, held)
            return None
        return await revoke_entries(ctx, lease, held)

    @override
    def sweep(self, storage: Storage, path: str, now_ns: int) -> None:
        # A claim tells which lease has added an entry or value (`ownership.py`). It is only needed for a short time.
        claim = storage.get(path, Claim)
        if claim is not None and claim.issued_ns + CLAIM_SECONDS * NANOSECONDS <= now_ns:
            storage.delete(path)

    @override
    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew a lease; the directory knows nothing of its expiry."""
        held = _held(lease)
        return renewed_loan(ctx, lease, held) if isinstance(held, LibraryLease) else renewed(ctx, lease, held)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Rotate a password that is due, or resume an interrupted rotation."""
        if task == ROOT_ROTATION.schedule_task:
            await ROOT_ROTATION.run_schedule(ctx)
        elif task in {ROOT_ROTATION.task, ERASE_TASK}:
            await ROOT_ROTATION.run_task(ctx)
        else:
            await run_password_task(ctx, task)


def _held(lease: HeldLease) -> DynamicLease | LibraryLease:
    held: DynamicLease | LibraryLease = msgspec.msgpack.decode(lease.data, type=DynamicLease | LibraryLease)
    return held


__all__ = ["Ldap"]
