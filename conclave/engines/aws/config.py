"""The mount's own access to AWS (`config/root`), and the lifetime of its IAM users (`config/lease`).

The mount can rotate its own access key, on request or on a schedule. `ROOT_KEY`, at the end of this file, does that
(`providers/aws/root_key.py`). Each write of `config/root` passes through it, because the write could undo a rotation by
sending an earlier key again.
"""

from typing import Annotated, Final

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.engines.aws.names import DEFAULT_TEMPLATE, check_template
from conclave.engines.aws.own_account import plan_search
from conclave.providers.aws import AwsClient, AwsSettings, Endpoint, Key, RootKey, check_key_pair, check_settings
from conclave.sdk import (
    HIDDEN,
    NOT_SECRET,
    Context,
    Engine,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    common,
    confidential,
    hints,
    keeps_omitted,
    operation,
    or_not_found,
)
from conclave.sdk.fields.root_rotation import ScheduleFields, described_rotation
from conclave.sdk.formats import Seconds, format_duration

_NO_FEDERATION: Final = Meta(description="Must be empty: workload identity federation is not supported.")
_IDENTITY_TOKEN_SECONDS: Final = 3600
"""Vault's default, which clients may send."""


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration, with the names of `WriteRoot`. New fields go last, with defaults."""

    access_key: str = ""
    secret_key: str = ""
    region: str = ""
    iam_endpoint: str = ""
    sts_endpoint: str = ""
    sts_region: str = ""
    sts_fallback_endpoints: list[str] = []
    sts_fallback_regions: list[str] = []
    max_retries: int = -1
    username_template: str = ""
    disable_automated_rotation: bool = False

    def __repr__(self) -> str:
        """Leave out the secret key."""
        return f"Config({self.access_key!r})"

    def settings(self, *, is_confined: bool) -> AwsSettings:
        """Return the settings for a client, without surrounding white space.

        Args:
            is_confined: whether the mount is in a namespace, and so must not use the node's credentials. It does not affect
                the checks.

        Raises:
            InvalidRequest: a field is invalid.
        """
        fallbacks = tuple(map(Endpoint, self.sts_fallback_endpoints, self.sts_fallback_regions, strict=False))
        given = AwsSettings(
            access_key=self.access_key,
            secret_key=self.secret_key,
            region=self.region,
            iam_endpoint=self.iam_endpoint,
            sts_endpoint=self.sts_endpoint,
            sts_region=self.sts_region,
            sts_fallbacks=fallbacks,
            max_retries=self.max_retries,
            is_confined=is_confined,
        )
        return check_settings(given)


class LeaseTimes(Struct, frozen=True, array_like=True):
    """The lifetime of all IAM users; 0 for the mount's settings."""

    ttl_seconds: int = 0
    max_ttl_seconds: int = 0


@common("access_key", "secret_key", "region")
@keeps_omitted
class WriteRoot(ScheduleFields):
    """The fields of `config/root`; omitted ones stay unchanged."""

    access_key: Annotated[
        str | None,
        Meta(
            description="The id of the mount's access key. Empty: the node's own credentials, such as its instance "
            "role."
        ),
        NOT_SECRET,
    ] = None
    secret_key: Annotated[
        str | None, Meta(description="The secret of the access key."), confidential(set_if="access_key")
    ] = None
    region: Annotated[
        str | None, Meta(description="Selects the default endpoints. Empty: the node's `AWS_REGION`, or us-east-1.")
    ] = None
    iam_endpoint: Annotated[str | None, Meta(description="The address of IAM, instead of the default.")] = None
    sts_endpoint: Annotated[str | None, Meta(description="The address of STS, instead of the region's.")] = None
    sts_region: Annotated[str | None, Meta(description="The region of STS, if it is not `region`.")] = None
    sts_fallback_endpoints: Annotated[
        list[str] | None, Meta(description="Further addresses of STS, tried in turn while it is unavailable.")
    ] = None
    sts_fallback_regions: Annotated[list[str] | None, Meta(description="The region of each fallback endpoint.")] = None
    max_retries: Annotated[
        int | None, Meta(description="Retries of a throttled or failed call; `-1` by default, which means three.")
    ] = None
    username_template: Annotated[
        str | None,
        Meta(
            description="A template for the names of users and sessions, with `.Type`, `.DisplayName` and "
            "`.PolicyName`. By default, names start with `vault-`."
        ),
    ] = None
    role_arn: Annotated[str, _NO_FEDERATION, HIDDEN] = ""
    identity_token_audience: Annotated[str, _NO_FEDERATION, HIDDEN, NOT_SECRET] = ""
    identity_token_ttl: Annotated[Seconds, _NO_FEDERATION, HIDDEN] = 0


class WriteLease(Struct):
    """The fields of `config/lease`; both are required."""

    lease: Annotated[
        Seconds | None, Meta(description="Required. Lifetime of an IAM user; 0 for the mount's default.")
    ] = None
    lease_max: Annotated[
        Seconds | None, Meta(description="Required. Maximum lifetime with renewals; 0 for the mount's maximum.")
    ] = None


class ConfigOperations(Engine):
    """The operations below `config/`."""

    @operation("config/root", update=WriteRoot)
    @hints(title="Access to AWS")
    def write_root(self, ctx: MountContext, body: WriteRoot) -> Response | Later:
        """Set or change the mount's credentials and the endpoints of AWS."""
        return ROOT_KEY.write(ctx, body, self._store_config)

    def _store_config(self, ctx: MountContext, body: WriteRoot) -> Response:
        sets_token_ttl = body.identity_token_ttl not in (0, _IDENTITY_TOKEN_SECONDS)
        if body.role_arn or body.identity_token_audience or sets_token_ttl:
            raise InvalidRequest(
                "role_arn, identity_token_audience and identity_token_ttl are not supported: as in Vault's community "
                "edition, there is no workload identity federation; use an access key or the node's own credentials"
            )
        sent = {name: value for name in Config.__struct_fields__ if (value := getattr(body, name)) is not None}
        if body.access_key == "":  # The node's own credentials need no secret key.
            sent.setdefault("secret_key", "")
        before = ctx.storage.get("config/root", Config) or Config()
        config = replace(before, **sent)
        check_config(ctx, config)
        settings = config.settings(is_confined=False)
        # An access key without its secret key is only a warning, unless the write would drop a stored secret key.
        check_key_pair(ctx, settings, is_strict=bool(before.secret_key))
        ctx.storage.put("config/root", replace(config, access_key=settings.access_key, secret_key=settings.secret_key))
        # The key may now belong to another IAM user, which no static role may hand out (`own_account.py`).
        plan_search(ctx, settings.access_key)
        ROOT_KEY.save(ctx, body, is_disabled=config.disable_automated_rotation)  # stores the schedule of rotations
        return Response()

    @operation("config/root", read=True)
    @hints(title="Access to AWS")
    def read_root(self, ctx: Context) -> Response:
        """Return the configuration, without the secret key."""
        config = or_not_found(ctx.storage.get("config/root", Config))
        data = {name: getattr(config, name) for name in Config.__struct_fields__ if name != "secret_key"}
        data["username_template"] = config.username_template or DEFAULT_TEMPLATE
        data |= {"identity_token_audience": "", "identity_token_ttl": 0, "role_arn": ""}
        return Response(
            data | described_rotation(is_disabled=config.disable_automated_rotation) | ROOT_KEY.described(ctx)
        )

    @operation("config/rotate-root", update=True)
    @hints(title="Rotate the access key", destroys="The current key is deleted, and nobody can read the new secret.")
    async def rotate_root(self, ctx: MountContext) -> Response:
        """Replace the mount's access key with one that only Conclave knows."""
        return await ROOT_KEY.rotate_root(ctx)

    @operation("config/lease", update=WriteLease)
    @hints(title="Lifetime of users")
    def write_lease(self, ctx: Context, body: WriteLease) -> Response:
        """Set the lifetime of IAM users."""
        if body.lease is None:
            raise InvalidRequest("'lease' is a required parameter")
        if body.lease_max is None:
            raise InvalidRequest("'lease_max' is a required parameter")
        ctx.storage.put("config/lease", LeaseTimes(body.lease, body.lease_max))
        return Response()

    @operation("config/lease", read=True)
    @hints(title="Lifetime of users")
    def read_lease(self, ctx: Context) -> Response:
        """Return the lifetime of IAM users."""
        times = or_not_found(ctx.storage.get("config/lease", LeaseTimes))
        return Response(
            {"lease": format_duration(times.ttl_seconds), "lease_max": format_duration(times.max_ttl_seconds)}
        )


def check_config(ctx: Context, config: Config) -> None:
    """Check a configuration without a call to AWS.

    Raises:
        InvalidRequest: a field is invalid.
    """
    if len(config.sts_fallback_endpoints) != len(config.sts_fallback_regions):
        raise InvalidRequest("fallback endpoints and fallback regions must be the same length")
    config.settings(is_confined=False)  # It raises if a field is invalid.
    check_template(ctx, config.username_template)


def configured(ctx: Context) -> Config:
    """Return the configuration.

    Raises:
        InvalidRequest: there is none. The node's credentials are used only when an operator has asked for that.
    """
    config = ctx.storage.get("config/root", Config)
    if config is None:
        raise InvalidRequest(
            "AWS is not configured: write config/root; without an access key, it uses the node's credentials"
        )
    return config


def client_of(ctx: MountContext) -> AwsClient:
    """Return the client with the mount's current key. Get it again after a wait, because the key may be rotated."""
    return ctx.resource("aws", _settings(ctx), AwsClient)


def lease_times(ctx: Context) -> LeaseTimes:
    return ctx.storage.get("config/lease", LeaseTimes) or LeaseTimes()


def _settings(ctx: Context) -> AwsSettings:
    return configured(ctx).settings(is_confined=bool(ctx.request.namespace))


def _secret_key(ctx: Context) -> str:
    return (ctx.storage.get("config/root", Config) or Config()).secret_key


def _store_key(ctx: MountContext, key: Key) -> None:
    ctx.storage.put("config/root", replace(configured(ctx), access_key=key.access_key, secret_key=key.secret_key))


ROOT_KEY: Final = RootKey(load=_settings, secret=_secret_key, store=_store_key, path="config/root")
