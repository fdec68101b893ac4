"""The configuration of the gcp engine: credentials, endpoints, and the lifetimes of keys and impersonated tokens.

Only the lifetimes and the switch for rotation are stored here. The mount's *access* to Google, which is its credentials and
endpoints, has a record of its own (`providers/google/mounts.py`).
"""

from typing import Annotated

from msgspec import Meta, Struct

from conclave.engines.gcp.resources import SERVICES
from conclave.providers.google.mounts import AccessFields, GoogleMount, access_change, described_access
from conclave.sdk import Context, MountContext, Response, Step, common, keeps_omitted, operation, or_not_found
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.formats import Seconds


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration; times are in seconds. New fields go last, with defaults."""

    ttl: int = 0
    max_ttl: int = 0
    disable_automated_rotation: bool = False


@common("credentials", "ttl", "max_ttl")
@keeps_omitted
class WriteConfig(AccessFields):
    """The fields of `config`. Fields that are left out keep their values."""

    ttl: Annotated[
        Seconds | None,
        Meta(
            description="Lifetime of keys and impersonated tokens; 0: the mount's default for keys, an hour for tokens."
        ),
    ] = None
    max_ttl: Annotated[
        Seconds | None,
        Meta(
            description="Maximum lifetime of keys and impersonated tokens; "
            "0: the mount's maximum for keys, 12 hours for tokens."
        ),
    ] = None


def config_of(ctx: Context) -> Config:
    """Return the configuration of a mount; the defaults if none was written."""
    return ctx.storage.get("config", Config) or Config()


class ConfigOperations(GoogleMount):
    """The path `config`."""

    @operation("config", update=WriteConfig)
    async def write_config(self, ctx: MountContext, body: WriteConfig) -> Step:
        """Set or change the credentials for Google's APIs, and the lifetimes of secrets."""
        services = sorted({"iamcredentials", "oauth2", *SERVICES})  # those that `custom_endpoint` may name
        store_access = await access_change(ctx, body, services)

        def write(step: MountContext) -> Response:
            step.storage.put("config", overwritten(config_of(step), body))
            return store_access(step, config_of(step).disable_automated_rotation)

        return write

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without the credentials."""
        config = or_not_found(ctx.storage.get("config", Config))
        shared = described_access(ctx, is_rotation_disabled=config.disable_automated_rotation)
        # `service_account_email` belongs to workload identity federation, which is not supported, so it is always empty.
        return Response({"ttl": config.ttl, "max_ttl": config.max_ttl, "service_account_email": ""} | shared)
