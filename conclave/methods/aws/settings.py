"""How the aws auth method reaches AWS: `config/client`, the rotation of its key, and the roles in other accounts.

The method sends each client's signed request to STS, and uses its own access key, the *root key*, for look-ups in IAM.
`RootKey` in `providers/aws/root_key.py` rotates that key, so each change of the configuration goes through `ROOT_KEY`.
"""

import re
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.providers.aws import AwsSettings, Key, RootKey, check_key_pair, check_settings
from conclave.sdk import (
    HIDDEN,
    NOT_SECRET,
    Collection,
    Context,
    Engine,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    Storage,
    common,
    confidential,
    hints,
    keeps_omitted,
    normalized,
    operation,
    or_not_found,
)
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.auth.provider_health import health_of
from conclave.sdk.fields.marks import null_means
from conclave.sdk.fields.root_rotation import ScheduleFields, described_rotation
from conclave.sdk.formats import Seconds, clean_value

CLIENT: Final = "config/client"
ACCOUNTS: Final = "config/sts"
ALLOWED_HEADERS_MAX: Final = 64
WEB_IDENTITY_FIELDS: Final[dict[str, object]] = {"identity_token_audience": "", "identity_token_ttl": 0, "role_arn": ""}
"""The fields of Vault Enterprise's workload identity federation, with their empty values. A write accepts no other values."""
FIXED_STS: Final = "use_sts_region_from_client has no effect while sts_endpoint is set: all logins go to that address"
_ACCOUNT_ID: Final = re.compile(r"[0-9]{12}")
type _Text = Annotated[str, Meta(max_length=2048)]
_ONLY_EMPTY = Meta(description="Must be empty: Conclave issues no identity tokens for its own mounts.")


class Config(Struct, frozen=True, array_like=True):
    """The stored configuration. New fields come last, with defaults."""

    access_key: str = ""
    secret_key: str = ""
    endpoint: str = ""
    iam_endpoint: str = ""
    sts_endpoint: str = ""
    sts_region: str = ""
    use_sts_region_from_client: bool = False
    iam_server_id_header_value: str = ""
    allowed_sts_header_values: list[str] = []
    max_retries: int = -1
    disable_automated_rotation: bool = False
    # Whether `allowed_sts_header_values` was ever written. As in Vault, only a list that was never set is shown as null.
    has_header_list: bool = False

    def __repr__(self) -> str:
        return f"Config({self.access_key!r})"

    def for_logins(self) -> Config:
        """Return the configuration without the access key, so that a rotation of the key cannot make a login fail."""
        return structs.replace(self, access_key="", secret_key="")

    def connection(self, ctx: Context, region: str = "") -> AwsSettings:
        """Return the settings of the method's own calls; `region` applies unless `sts_region` is set."""
        # A mount in a namespace is *confined*: it must not use the node's own credentials.
        return AwsSettings(
            self.access_key,
            self.secret_key,
            region=self.sts_region or region,
            iam_endpoint=self.iam_endpoint,
            sts_endpoint=self.sts_endpoint,
            sts_region=self.sts_region,
            max_retries=self.max_retries,
            is_confined=bool(ctx.request.namespace),
        )


class AccountRole(Struct, frozen=True, array_like=True):
    """The role that the method assumes to look up the users and roles of another account."""

    sts_role: str = ""
    external_id: str = ""


ACCOUNT_ROLES: Final = Collection("config/sts/{account_id}", ACCOUNTS, AccountRole)


@common("iam_server_id_header_value", "access_key", "secret_key", "sts_endpoint", "sts_region")
@keeps_omitted
class WriteConfig(ScheduleFields):
    """The fields of `config/client`. Fields that are left out keep their values."""

    access_key: Annotated[
        str | None, Meta(description="The key for look-ups in IAM; by default, the node's credentials."), NOT_SECRET
    ] = None
    secret_key: Annotated[
        str | None, Meta(description="The secret of `access_key`."), confidential(set_if="access_key")
    ] = None
    iam_server_id_header_value: Annotated[
        _Text | None,
        Meta(description="What clients must sign as the header `X-Vault-AWS-IAM-Server-ID`."),
    ] = None
    iam_endpoint: Annotated[
        str | None, Meta(description="The address of IAM; by default AWS's."), normalized(lambda url: url.rstrip("/"))
    ] = None
    sts_endpoint: Annotated[
        str | None,
        Meta(description="The address of STS, which gets the logins; by default AWS's global one."),
        normalized(lambda url: url.rstrip("/")),
    ] = None
    sts_region: Annotated[
        str | None, Meta(description="The region of `sts_endpoint`, for the calls that Conclave signs itself.")
    ] = None
    use_sts_region_from_client: Annotated[
        bool | None, Meta(description="Without `sts_endpoint`: send each login to AWS's STS in its signature's region.")
    ] = None
    allowed_sts_header_values: Annotated[
        list[str] | None,
        Meta(description="The names of further headers that a signed request may have."),
        normalized(str.lower),
        null_means([]),
    ] = None
    max_retries: Annotated[
        int | None, Meta(description="Retries of a throttled or failed call; `-1` by default, which means three.")
    ] = None
    endpoint: Annotated[_Text | None, Meta(description="Stored and returned only: EC2 is never called."), HIDDEN] = None
    identity_token_audience: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None
    identity_token_ttl: Annotated[Seconds | None, _ONLY_EMPTY, HIDDEN] = None
    role_arn: Annotated[str | None, _ONLY_EMPTY, HIDDEN] = None


@keeps_omitted
class WriteAccountRole(Struct):
    """The fields of an account. Fields that are left out keep their values."""

    sts_role: Annotated[_Text | None, Meta(description="Required. The ARN of the role to assume in this account.")] = (
        None
    )
    external_id: Annotated[_Text | None, Meta(description="The external id that the role's trust policy requires.")] = (
        None
    )


def stored_config(storage: Storage) -> Config:
    return storage.recall(CLIENT, Config) or Config()


def _store_key(step: MountContext, key: Key) -> None:
    config = stored_config(step.storage)
    step.storage.put(CLIENT, structs.replace(config, access_key=key.access_key, secret_key=key.secret_key))


ROOT_KEY: Final = RootKey(
    load=lambda ctx: stored_config(ctx.storage).connection(ctx),
    secret=lambda ctx: stored_config(ctx.storage).secret_key,
    store=_store_key,
    path="config/client",
)


class SettingsOperations(Engine):
    """The paths `config/client`, `config/rotate-root` and `config/sts`."""

    @operation(CLIENT, update=WriteConfig)
    def write_config(self, ctx: MountContext, body: WriteConfig) -> Response | Later:
        """Change the credentials and addresses for AWS, and the headers that logins must or may have."""
        # After a rotation, only this mount has the key, and a tool such as Terraform may write the outdated one again. So
        # `write` drops an outdated secret from the fields, and tries an unknown one, before it calls `_store_config`.
        return ROOT_KEY.write(ctx, body, self._store_config)

    def _store_config(self, ctx: MountContext, body: WriteConfig) -> Response:
        for name in WEB_IDENTITY_FIELDS:
            if getattr(body, name):
                raise InvalidRequest(f"{name} is not supported: use access_key, or give the nodes an AWS role")
        before = stored_config(ctx.storage)
        if body.access_key == "" and body.secret_key is None:  # Removing the access key removes its secret, too.
            body = structs.replace(body, secret_key="")
        config = checked_config(ctx, overwritten(before, body))
        if body.allowed_sts_header_values is not None:
            config = structs.replace(config, has_header_list=True)
        # An access key without its secret is only a warning, unless this write would drop a stored secret.
        check_key_pair(ctx, config.connection(ctx), is_strict=bool(before.secret_key))
        if config.use_sts_region_from_client and config.sts_endpoint:
            ctx.advise(FIXED_STS)
        if body.endpoint:
            ctx.advise("'endpoint' has no effect: it is the address of EC2, and Conclave has no auth type ec2")
        ctx.storage.put(CLIENT, config)
        # This stores the schedule of rotations, which is a record of its own. It needs the configuration to be stored first.
        ROOT_KEY.save(ctx, body, is_disabled=config.disable_automated_rotation)
        health_of(ctx, self.type).forget("sts", "iam")  # Their failures were those of the former settings.
        return Response()

    @operation(CLIENT, read=True)
    @hints(title="Access to AWS")
    def read_config(self, ctx: Context) -> Response:
        """Return the configuration, without the secret key."""
        config = or_not_found(ctx.storage.get(CLIENT, Config))
        shown = structs.asdict(config)
        del shown["secret_key"]
        if not shown.pop("has_header_list"):
            shown["allowed_sts_header_values"] = config.allowed_sts_header_values or None
        shown |= WEB_IDENTITY_FIELDS | described_rotation(is_disabled=config.disable_automated_rotation)
        shown |= ROOT_KEY.described(ctx)
        return Response(dict(sorted(shown.items())))

    @operation(CLIENT, delete=True)
    @hints(destroys="The access key is lost, and logins no longer need the server's id.")
    def delete_config(self, ctx: MountContext) -> Response:
        """Delete the configuration."""
        ctx.storage.delete(CLIENT)
        ROOT_KEY.forget(ctx)
        return Response()

    @operation("config/rotate-root", update=True)
    @hints(
        title="Rotate the access key",
        destroys="The current key is deleted. Only this mount knows the new one, and nobody can read it.",
    )
    async def rotate_root(self, ctx: MountContext) -> Response:
        """Replace the configured access key; nobody else knows the new one."""
        return await ROOT_KEY.rotate_root(ctx)

    async def run_task(self, ctx: MountContext, task: str) -> None:
        """Rotate the key when it is due, or finish an interrupted rotation."""
        if task == ROOT_KEY.schedule_task:
            await ROOT_KEY.run_schedule(ctx)
        else:
            await ROOT_KEY.resume(ctx)

    @operation("config/sts/{account_id}", update=WriteAccountRole)
    def write_account(self, ctx: Context, account_id: str, body: WriteAccountRole) -> Response:
        """Create or change the role for look-ups in another account's IAM."""
        if not _ACCOUNT_ID.fullmatch(account_id):
            ctx.advise("this role is never used: the id of an AWS account has 12 digits")
        path = ACCOUNT_ROLES.path(account_id)
        role = overwritten(ctx.storage.get(path, AccountRole) or AccountRole(), body)
        if not clean_value(role.sts_role):
            raise InvalidRequest("missing sts role")
        ctx.storage.put(path, AccountRole(clean_value(role.sts_role), clean_value(role.external_id)))
        return Response()

    @operation("config/sts/{account_id}", read=True)
    def read_account(self, ctx: Context, account_id: str) -> Response:
        """Return the role for another account."""
        role = or_not_found(ACCOUNT_ROLES.get(ctx, account_id))
        return Response({name: value for name, value in structs.asdict(role).items() if value})

    delete_account = ACCOUNT_ROLES.deleter(
        "Delete the role for another account. ARNs with `*` then match nobody in that account."
    )
    list_accounts = ACCOUNT_ROLES.lister(
        "List the AWS accounts that have a role for look-ups.", at=("config/sts", "config/sts/"), title="Other accounts"
    )


def checked_config(ctx: Context, config: Config) -> Config:
    """Return a configuration without surrounding white space.

    Raises:
        InvalidRequest: a field is invalid.
    """
    checked = check_settings(config.connection(ctx))
    server_id = clean_value(config.iam_server_id_header_value)
    is_valid_id = server_id != "" and server_id.isascii() and server_id.isprintable()
    if config.iam_server_id_header_value and not is_valid_id:
        raise InvalidRequest("iam_server_id_header_value must be printable ASCII, and not only spaces")
    headers = config.allowed_sts_header_values
    if len(headers) > ALLOWED_HEADERS_MAX or any(len(name) > 128 for name in headers):
        raise InvalidRequest(f"allowed_sts_header_values has at most {ALLOWED_HEADERS_MAX} names of 128 characters")
    return structs.replace(
        config,
        access_key=checked.access_key,
        secret_key=checked.secret_key,
        iam_endpoint=checked.iam_endpoint,
        sts_endpoint=checked.sts_endpoint,
        sts_region=checked.sts_region,
        iam_server_id_header_value=server_id,
        allowed_sts_header_values=[_canonical_header(name) for name in headers],
    )


def _canonical_header(name: str) -> str:
    """Return "X-Amz-Date" for "x-amz-date"."""
    return "-".join(word.capitalize() for word in clean_value(name).split("-"))
