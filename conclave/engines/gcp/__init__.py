"""The gcp engine: access tokens and keys of Google Cloud's service accounts.

* `settings`         the configuration
* `records`          rolesets and static accounts as they are stored
* `accounts`         the fields and steps that the operations on both share
* `rolesets`         service accounts that the engine creates, with their bindings
* `static_accounts`  existing service accounts, with bindings and keys that the engine manages
* `impersonated`     existing service accounts, for which the mount's own account requests tokens
* `issuing`          access tokens, and keys with leases
* `cleanups`         the records that remove accounts and bindings, whichever process dies
* `bindings`, `resources`, `policies`  the text of bindings, the APIs of their resources, and changes of IAM policies

Start with `cleanups.py`, and with `sdk/connectors/google/keys.py` for keys.

Source: Vault's API page "Google Cloud secrets engine".
"""

from typing_extensions import override

from conclave.engines.gcp.cleanups import CLEANUP_TASK, clean_up
from conclave.engines.gcp.impersonated import IMPERSONATED, REPORTED_IMPERSONATED, ImpersonatedOperations
from conclave.engines.gcp.issuing import IssuingOperations
from conclave.engines.gcp.records import REPORTED, ROLESET, STATIC
from conclave.engines.gcp.rolesets import RolesetOperations
from conclave.engines.gcp.settings import ConfigOperations
from conclave.engines.gcp.static_accounts import StaticAccountOperations
from conclave.sdk import Context, MountContext, Step


class Gcp(IssuingOperations, ImpersonatedOperations, StaticAccountOperations, RolesetOperations, ConfigOperations):
    """Access tokens and keys of Google Cloud's service accounts."""

    type = "gcp"
    reported = (*REPORTED.values(), REPORTED_IMPERSONATED)
    importer = "conclave.engines.gcp.importing:GcpImporter"
    unlisted = ("token/", "key/", "rolesets", "static-accounts", "impersonated-accounts")

    @override
    def exists(self, ctx: Context, path: str) -> bool | None:
        kind, _, name = path.partition("/")
        return (
            ctx.storage.exists(path) if kind in (ROLESET, STATIC, IMPERSONATED) and name and "/" not in name else None
        )

    @override
    async def run_task(self, ctx: MountContext, task: str) -> Step:
        """Remove an account, bindings or a key."""
        return await (clean_up(ctx, task) if task.startswith(CLEANUP_TASK) else super().run_task(ctx, task))
