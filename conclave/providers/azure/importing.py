"""Imports the `config` of an azure mount of Vault or OpenBao, for both the auth method and the secrets engine.

That record has the *account*: the application with which the mount itself calls Azure. If the old server was rotating the
application's password, the record also has the new password, and `rotation.py` finishes that rotation.
"""

from conclave.providers.azure.account import ACCOUNT_PATH, Account, checked
from conclave.providers.azure.rotation import ROOT_SECRET, Rotation, plan_rotation
from conclave.sdk.importing.external import import_root_schedule
from conclave.sdk.importing.importer import ImportContext
from conclave.sdk.importing.record import Record


def import_account(ctx: ImportContext, config: Record) -> None:
    """Store the account in the record `config`, and continue its rotation."""
    account = Account(
        **config.take("tenant_id", "client_id", "client_secret", "environment"),
        root_password_ttl=config.seconds("root_password_ttl"),
        disable_automated_rotation=config.flag("disable_automated_rotation"),
        expires_ns=config.time_ns("root_password_expiration_date"),
    )
    account = checked(account)
    ctx.storage.put(ACCOUNT_PATH, account)
    import_root_schedule(ctx, ROOT_SECRET, config)
    # These are dropped on purpose. The report would name each field that has a value and was not read.
    config.ignore("client_secret_key_id", "new_client_secret_created", "identity_token_ttl")
    if config.text("identity_token_audience"):
        ctx.note("config", "Conclave issues no identity tokens for its own mounts", "set client_secret")
    elif not account.client_secret:
        remedy = "give Conclave's nodes the same, or set client_secret"
        ctx.note("config", "it relies on the server's AZURE_… variables or its managed identity", remedy)
    # The fields `new_client_secret…` describe the new password of an unfinished rotation.
    expires_ns = config.time_ns("new_client_secret_expiration_date")
    key_id = config.text("new_client_secret_key_id")
    if secret := config.text("new_client_secret"):
        rotation = Rotation(
            name="imported", began_ns=ctx.now_ns, account=account, expires_ns=expires_ns, key_id=key_id, secret=secret
        )
        plan_rotation(ctx, rotation)
