"""The gcp engine, assembled from its groups of operations.

It issues credentials for three kinds of objects. A *roleset* has a service account that the engine creates, and a *static
account* names an existing one (`records.py`). `impersonated.py` has the third kind, *impersonated accounts*.

The class attributes are declarations for the core. `Engine` in `sdk/engine/base.py` explains each of them.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final, override

from conclave.engines.gcp.cleanups import CLEANUP_TASK, clean_up
from conclave.engines.gcp.impersonated import IMPERSONATED_ACCOUNTS, REPORTED_IMPERSONATED, ImpersonatedOperations
from conclave.engines.gcp.issuing import IssuingOperations
from conclave.engines.gcp.own_account import risks_of_account
from conclave.engines.gcp.records import REPORTED, ROLESETS, STATIC_ACCOUNTS, Account
from conclave.engines.gcp.rolesets import RolesetOperations
from conclave.engines.gcp.settings import ConfigOperations
from conclave.engines.gcp.static_accounts import StaticAccountOperations
from conclave.providers.google.api import Access
from conclave.providers.google.mounts import ACCESS, logins_of
from conclave.sdk import Context, MountContext, exists_in
from conclave.sdk.engine.previews import Subject
from conclave.sdk.engine.recoverable import OWNS_ACCOUNT, Recoverable
from conclave.sdk.engine.restores import Compared, Loss, Rotated, taking
from conclave.sdk.engine.risks import Reviewed, Risk

# An account's `token_key` is the key with which the engine gets its access tokens. If that key was rotated after a snapshot,
# a restore of the snapshot keeps the newer key, provided that both keys are for the same service account and endpoints
# (`logins`). `key.task` is the name of the task that removes a key at Google.
_ROTATED_KEY: Final = Rotated(
    logins=lambda storage, account: logins_of(
        storage.get(ACCESS, Access) or Access(), account.token_key and account.token_key.credentials
    ),
    merge=taking("token_key"),
    tasks=lambda _, account: [account.token_key.key.task],
    rotated_ns=lambda account: account.token_key.key.created_ns,
)


def _risks_of_record(kind: str, ctx: Context, name: str) -> Iterator[Risk]:
    if account := ctx.storage.get(f"{kind}/{name}", Account):
        yield from risks_of_account(ctx, account.email, has_bindings=bool(account.bindings))


def _risks_of_impersonated(ctx: Context, name: str) -> Iterator[Risk]:
    if account := IMPERSONATED_ACCOUNTS.get(ctx, name):
        yield from risks_of_account(ctx, account.service_account_email)


class Gcp(IssuingOperations, ImpersonatedOperations, StaticAccountOperations, RolesetOperations, ConfigOperations):
    """Access tokens and keys of Google Cloud's service accounts."""

    type = "gcp"
    # All three kinds can be read in a loaded snapshot. Only those without an `obstacle` can be copied back from it.
    recoverable = (
        Recoverable("roleset/{name}", obstacle=OWNS_ACCOUNT),
        Recoverable("static-account/{name}", obstacle=OWNS_ACCOUNT),
        Recoverable("impersonated-account/{name}"),
    )
    # A roleset issues each kind of credentials at two paths. For policies, a read and an update are one request there.
    using_routes = (("roleset/{name}/token", "token/{name}"), ("roleset/{name}/key", "key/{name}"))
    # If a request for credentials waits for an approval, it runs only if the object at `role` + name has not changed.
    subjects = (
        *(Subject(each, role="roleset/") for pair in using_routes for each in pair),
        Subject("static-account/{name}/token", role="static-account/"),
        Subject("static-account/{name}/key", role="static-account/"),
        Subject("impersonated-account/{name}/token", role="impersonated-account/"),
    )
    # A rule that restricts one path of a group, such as a `deny`, holds at the other path, too.
    same_routes = (
        *using_routes,
        ("roleset", "rolesets"),
        ("static-account", "static-accounts"),
        ("impersonated-account", "impersonated-accounts"),
    )
    # A restore reports the records whose credentials it sets back: the mount's own key, and the service account or token
    # key of a roleset or a static account. `REPORTED` has these two kinds as its keys.
    compared = (
        *ConfigOperations.compared,
        *(
            Compared(
                Loss.STATIC_CREDENTIALS,
                path=f"{kind}/",
                record_type=Account,
                values=lambda account: (account.email, account.token_key),
                rotated=_ROTATED_KEY,
            )
            for kind in REPORTED
        ),
    )
    # Reports list all three kinds as roles, and warn of those that hand out the mount's own service account (`reviewed`).
    reported = (*REPORTED.values(), REPORTED_IMPERSONATED)
    reviewed = (
        *(Reviewed(objects, partial(_risks_of_record, kind)) for kind, objects in REPORTED.items()),
        Reviewed(REPORTED_IMPERSONATED, _risks_of_impersonated),
    )
    importer = "conclave.engines.gcp.importing:GcpImporter"
    # The web interface does not offer these paths. Each is the second spelling of a path in `same_routes`.
    unlisted = ("token/", "key/", "rolesets", "static-accounts", "impersonated-accounts")

    exists = exists_in(ROLESETS, STATIC_ACCOUNTS, IMPERSONATED_ACCOUNTS)

    @override
    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Remove an account, bindings or a key."""
        if task.startswith(CLEANUP_TASK):
            await clean_up(ctx, task)
        else:
            await super().run_task(ctx, task)
