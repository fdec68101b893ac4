"""What the importers of the auth method and the engine `gcp` share."""

from conclave.providers.google.api import Access
from conclave.providers.google.credentials import read_credentials
from conclave.providers.google.mounts import ACCESS, ROOT_KEY
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.importing.external import import_root_schedule
from conclave.sdk.importing.importer import ImportContext
from conclave.sdk.importing.record import Record


def import_access(ctx: ImportContext, config: Record, key_file: str, endpoints: dict[str, str]) -> None:
    """Store the credentials and endpoints of a configuration from Vault, and report what Conclave cannot use.

    Args:
        config: the configuration, as the old server stored it.
        key_file: the JSON text of a service account's key; empty if the mount uses the node's credentials.
    """
    # These fields belong to workload identity federation, which is reported below if it is in use.
    config.ignore("identity_token_ttl", "service_account_email", "ServiceAccountEmail")
    remedy = "write the key of a service account to credentials"
    credentials = None
    try:
        credentials = read_credentials(key_file) if key_file else None
    except InvalidRequest as error:
        ctx.note("config", f"it is imported without its credentials, and uses those of the node: {error}", remedy)
    if config.text("identity_token_audience"):
        ctx.note("config", "Conclave has no workload identity federation, and uses the node's credentials", remedy)
    ctx.storage.put(ACCESS, Access(credentials, endpoints))
    import_root_schedule(ctx, ROOT_KEY, config)
