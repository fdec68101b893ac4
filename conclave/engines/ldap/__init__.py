"""LDAP: accounts of a directory, be it OpenLDAP, Active Directory or IBM RACF.

* `config`         how the directory is reached, and the password of the engine's own entry
* `static_roles`   existing accounts whose passwords change again and again
* `dynamic_roles`  entries that are made for a lease
* `library`        existing accounts that are lent
* `accounts`       what static roles and libraries share: changing a password so that it is never lost
* `ldif`           the texts that say how entries are made and deleted
* `calls`          calls to the directory, and their order
* `names`          names of roles and libraries

Source: Vault's page "LDAP secrets engine (API)"; RFC 2849 (LDIF).
"""

import msgspec

from conclave.engines.ldap.accounts import run_password_task
from conclave.engines.ldap.config import ROOT_TASK, ConfigOperations, renew_root
from conclave.engines.ldap.dynamic_roles import DynamicRoleOperations, Made, delete_entries, renewed
from conclave.engines.ldap.library import Lent, LibraryOperations, end_loan, renewed_loan
from conclave.engines.ldap.static_roles import StaticRoleOperations
from conclave.sdk import Context, HeldLease, Lease, MountContext, Step


class Ldap(ConfigOperations, StaticRoleOperations, DynamicRoleOperations, LibraryOperations):
    """Accounts of an LDAP directory: passwords that change, entries that end with their lease, and accounts to borrow."""

    type = "ldap"
    calls_outside = True

    def exists(self, ctx: Context, path: str) -> bool | None:
        """Tell create from update for the configuration, roles and libraries."""
        kind, _, name = path.partition("/")
        if kind not in {"config", "static-role", "role", "library"} or name.endswith(("/check-out", "/check-in")):
            return None
        return ctx.storage.exists(path.lower())

    async def end_lease(self, ctx: MountContext, lease: HeldLease) -> Step | None:
        """Delete the entries that were made, or take back the account that was lent."""
        held = _held(lease)
        if isinstance(held, Lent):
            return await end_loan(ctx, held)
        await delete_entries(ctx, held)
        return None

    async def extend_lease(self, ctx: MountContext, lease: HeldLease) -> Lease:
        """Renew a lease; the directory knows nothing of its end."""
        held = _held(lease)
        return renewed_loan(ctx, lease, held) if isinstance(held, Lent) else renewed(ctx, lease, held)

    async def run_task(self, ctx: MountContext, task: str) -> Step:
        """Change a password that is due, or that a dead leader was changing."""
        return await (renew_root(ctx, is_task=True) if task == ROOT_TASK else run_password_task(ctx, task))


def _held(lease: HeldLease) -> Made | Lent:
    held: Made | Lent = msgspec.msgpack.decode(lease.data, type=Made | Lent)
    return held


__all__ = ["Ldap"]
