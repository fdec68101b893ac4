"""How the directory is reached, and the password of the engine's own entry.

`rotate-root` stores the new password before it sends it to the directory. If the leader dies in between, either may be the
valid one: connections try both, and a scheduled task sets the new one again.
"""

import re
from typing import Annotated, Any, Final, Literal

from msgspec import Meta, Struct
from msgspec.structs import asdict, replace

from conclave.engines.ldap.calls import TARGET, call_directory, failure
from conclave.sdk import (
    HIDDEN,
    MULTILINE,
    Context,
    Engine,
    Feature,
    InvalidRequest,
    MountContext,
    Response,
    Step,
    common,
    confidential,
    hints,
    keeps_omitted,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.ldap_client import (
    CALL_SECONDS_MAX,
    Directory,
    DirectorySettings,
    EntryChange,
    ValueChange,
    check_tls,
    check_urls,
    has_paths,
    password_changes,
)
from conclave.sdk.connectors.locks import locked
from conclave.sdk.crypto import new_base62
from conclave.sdk.fields.root_rotation import RootRotation, described_rotation, reject_schedule
from conclave.sdk.formats import NANOSECONDS, Seconds, rfc3339

PASSWORD_CHARACTERS: Final = 64
PASSWORD_CHARACTERS_MAX: Final = 1_024
OLD_PASSWORD_SECONDS: Final = 600
"""How long the former password of the engine's entry is tried as well: replicas learn of the new one later."""
RESUME_SECONDS: Final = 3
"""The delay before an interrupted rotation is resumed."""
ROOT_TASK: Final = "root"
USER_ATTRIBUTES: Final = {"openldap": "cn", "racf": "racfid", "ad": "userPrincipalName"}
"""By schema, the attribute that holds a user's name."""
_ATTRIBUTE: Final = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,63}|\d+(\.\d+){1,31}")
_SECRET: Final = ("bindpass", "client_tls_key", "last_password", "next_password", "rotated_ns", "only_shown")
ONLY_SHOWN: Final[dict[str, Any]] = {
    "anonymous_group_search": False,
    "case_sensitive_names": False,
    "deny_null_bind": True,
    "dereference_aliases": "never",
    "disable_automated_rotation": False,
    "discoverdn": False,
    "enable_samaccountname_login": False,
    "groupattr": "cn",
    "groupdn": "",
    "groupfilter": "(|(memberUid={{.Username}})(member={{.UserDN}})(uniqueMember={{.UserDN}}))",
    "max_page_size": 0,
    "use_pre111_group_cn_behavior": None,
    "use_token_groups": False,
    "userfilter": "({{.UserAttr}}={{.Username}})",
    "username_as_alias": False,
}
"""Fields that Vault's engine stores without using them, most of them for the auth method, with their defaults."""
_OF_ROLES: Final = Meta(description="Must be empty: roles and library sets limit the lifetimes of passwords.")
_OF_LOGINS: Final = Meta(description="A setting of the ldap auth method; the engine only stores it.")


class Config(Struct, frozen=True, array_like=True):
    """The configuration, as it is stored: Vault's fields by their names. New fields come last, with defaults.

    Attributes:
        next_password: of the engine's entry, stored before it is sent to the directory; empty when it is in use.
        last_password: the former one.
        rotated_ns: when the engine last changed the password; 0: never.
        only_shown: the fields of `ONLY_SHOWN` that were written.
    """

    url: str = "ldap://127.0.0.1"
    userdn: str = ""
    userattr: str = ""
    binddn: str = ""
    bindpass: str = ""
    upndomain: str = ""
    schema: str = "openldap"
    credential_type: str = "password"
    password_policy: str = ""
    length: int = 0
    skip_static_role_import_rotation: bool = False
    starttls: bool = False
    insecure_tls: bool = False
    certificate: str = ""
    client_tls_cert: str = ""
    client_tls_key: str = ""
    tls_min_version: str = "tls12"
    tls_max_version: str = "tls12"
    request_timeout: int = 90
    connection_timeout: int = 30
    next_password: str = ""
    last_password: str = ""
    rotated_ns: int = 0
    only_shown: dict[str, Any] = {}

    def __repr__(self) -> str:
        return f"Config({self.url!r})"

    def settings(self, now_ns: int) -> DirectorySettings:
        """Return how to connect."""
        is_fresh = now_ns - self.rotated_ns < OLD_PASSWORD_SECONDS * NANOSECONDS
        return DirectorySettings(
            urls=check_urls(self.url),
            user=f"{self.binddn}@{self.upndomain}" if self.binddn and self.upndomain else self.binddn,
            passwords=(self.bindpass, self.next_password, self.last_password if is_fresh else ""),
            starts_tls=self.starttls,
            is_insecure=self.insecure_tls,
            authorities_pem=self.certificate,
            certificate_pem="\n".join(filter(None, (self.client_tls_cert, self.client_tls_key))),
            tls_min_version=self.tls_min_version,
            tls_max_version=self.tls_max_version,
            connect_seconds=min(self.connection_timeout or CALL_SECONDS_MAX, CALL_SECONDS_MAX),
            request_seconds=min(self.request_timeout or CALL_SECONDS_MAX, CALL_SECONDS_MAX),
        )

    def find_user(self, directory: Directory, name: str) -> str:
        """Return the DN of a user."""
        return directory.find_one(self.userdn, self.userattr, name)

    def remove_password(self, directory: Directory, dn: str, unknown: str) -> None:
        """Forbid logins as an entry. Where it must have a password, it gets one that nobody knows."""
        if self.schema == "openldap":
            directory.change(EntryChange("modify", dn, [ValueChange("replace", "userPassword")]))
        else:
            self.set_password(directory, dn, unknown)

    def set_password(self, directory: Directory, dn: str, password: str) -> None:
        """Give an entry a new password."""
        changes = password_changes(self.schema, password, is_phrase=self.credential_type == "phrase")
        directory.change(EntryChange("modify", dn, changes))


@common("url", "binddn", "bindpass", "userdn", "schema")
@keeps_omitted
class WriteConfig(RootRotation):
    """The fields of `config`; those that are not sent stay as they are."""

    binddn: Annotated[str | None, Meta(description="The entry that manages the others.")] = None
    bindpass: Annotated[str | None, Meta(description="Its password."), confidential()] = None
    url: Annotated[
        str | None, Meta(description="Addresses of the directory, separated by commas; ldap://127.0.0.1 by default.")
    ] = None
    userdn: Annotated[str | None, Meta(description="The entry below which users are searched by their names.")] = None
    userattr: Annotated[
        str | None, Meta(description="The attribute that holds a user's name; by default as the schema has it.")
    ] = None
    schema: Annotated[
        str | None, Meta(description="How entries keep their passwords: openldap (the default), ad or racf.")
    ] = None
    credential_type: Annotated[
        Literal["password", "phrase"] | None, Meta(description="What RACF users have: a password or a phrase.")
    ] = None
    password_policy: Annotated[str | None, Meta(description="The password policy for new passwords.")] = None
    length: Annotated[
        Annotated[int, Meta(ge=0, le=PASSWORD_CHARACTERS_MAX)] | None,
        Meta(description="The length of new passwords without a policy; 64 by default."),
    ] = None
    ttl: Annotated[Seconds | None, _OF_ROLES, HIDDEN] = None
    max_ttl: Annotated[Seconds | None, _OF_ROLES, HIDDEN] = None
    skip_static_role_import_rotation: Annotated[
        bool | None, Meta(description="Whether the users of new static roles keep their passwords at first.")
    ] = None
    upndomain: Annotated[
        str | None, Meta(description="The domain that is put behind binddn to log in to Active Directory.")
    ] = None
    starttls: Annotated[bool | None, Meta(description="Whether ldap:// connections are secured by StartTLS.")] = None
    insecure_tls: Annotated[bool | None, Meta(description="Whether any certificate is accepted.")] = None
    certificate: Annotated[
        str | None, Meta(description="Authorities of the directory's certificate, as PEM."), MULTILINE
    ] = None
    client_tls_cert: Annotated[str | None, Meta(description="The engine's own certificate, as PEM."), MULTILINE] = None
    client_tls_key: Annotated[
        str | None, Meta(description="The private key of that certificate, as PEM."), confidential(), MULTILINE
    ] = None
    tls_min_version: Annotated[str | None, Meta(description="tls10, tls11, tls12 (the default) or tls13.")] = None
    tls_max_version: Annotated[str | None, Meta(description="tls10, tls11, tls12 (the default) or tls13.")] = None
    request_timeout: Annotated[
        Seconds | None, Meta(description="How long the directory may take to respond; never more than 8 seconds.")
    ] = None
    connection_timeout: Annotated[
        Seconds | None, Meta(description="How long connecting may take; never more than 8 seconds.")
    ] = None
    anonymous_group_search: Annotated[bool | None, _OF_LOGINS] = None
    case_sensitive_names: Annotated[bool | None, _OF_LOGINS] = None
    deny_null_bind: Annotated[bool | None, _OF_LOGINS] = None
    dereference_aliases: Annotated[str | None, _OF_LOGINS] = None
    discoverdn: Annotated[bool | None, _OF_LOGINS] = None
    enable_samaccountname_login: Annotated[bool | None, _OF_LOGINS] = None
    groupattr: Annotated[str | None, _OF_LOGINS] = None
    groupdn: Annotated[str | None, _OF_LOGINS] = None
    groupfilter: Annotated[str | None, _OF_LOGINS] = None
    max_page_size: Annotated[int | None, _OF_LOGINS] = None
    use_pre111_group_cn_behavior: Annotated[bool | None, _OF_LOGINS] = None
    use_token_groups: Annotated[bool | None, _OF_LOGINS] = None
    userfilter: Annotated[str | None, _OF_LOGINS] = None
    username_as_alias: Annotated[bool | None, _OF_LOGINS] = None


class ConfigOperations(Engine):
    @operation("config", update=WriteConfig)
    def write_config(self, ctx: MountContext, body: WriteConfig) -> Response:
        """Set how the directory is reached; the connection is not verified."""
        reject_schedule(body)
        if body.ttl or body.max_ttl:
            raise InvalidRequest(
                "ttl and max_ttl of the configuration limit no password; set them in a role or library set, "
                "or set a static role's rotation_period"
            )
        if has_paths(body.url or ""):
            ctx.require(Feature.VAULT_FIELDS)
        config = changed_config(ctx.storage.get("config", Config) or Config(), body)
        if body.bindpass is not None or body.binddn is not None:
            config = replace(config, next_password="", last_password="", rotated_ns=0)
            ctx.unschedule(ROOT_TASK)
        check_config(ctx, config)
        new_password(ctx, config)
        is_clear = not config.starttls and any(url.lower().startswith("ldap:") for url in check_urls(config.url))
        if is_clear and (config.certificate or config.client_tls_cert):
            ctx.warn("The certificates are not used with an ldap:// address: use ldaps://, or set starttls=true.")
        ctx.storage.put("config", config)
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return how the directory is reached, without passwords."""
        config = or_not_found(ctx.storage.get("config", Config))
        shown = {name: value for name, value in asdict(config).items() if name not in _SECRET}
        shown |= described_rotation(is_disabled=False) | ONLY_SHOWN | config.only_shown
        hidden = {name for name in ("length", "password_policy") if not shown[name]}
        hidden |= {name for name, value in shown.items() if value is None}
        if config.rotated_ns:
            shown["last_bind_password_rotation"] = rfc3339(ctx.to_wall(config.rotated_ns))
        return Response({name: value for name, value in sorted(shown.items()) if name not in hidden})

    @operation("config", delete=True)
    def delete_config(self, ctx: MountContext) -> Response:
        """Delete the configuration. Leases cannot be revoked until there is a new one."""
        ctx.storage.delete("config")
        ctx.unschedule(ROOT_TASK)
        return Response()

    @operation("rotate-root", update=True)
    @hints(
        title="Rotate the root password",
        destroys="The current password stops working. Only this mount knows the new one, and nobody can read it.",
    )
    async def rotate_root(self, ctx: MountContext) -> Step:
        """Rotate the password of the engine's own entry; nobody else knows the new one."""
        return await renew_root(ctx)


def changed_config(before: Config, body: WriteConfig) -> Config:
    """Return a configuration with the sent fields."""
    sent = {name: value for name, value in asdict(body).items() if value is not None}
    config = replace(
        before,
        only_shown=before.only_shown | {name: sent[name] for name in ONLY_SHOWN if name in sent},
        **{name: sent[name] for name in Config.__struct_fields__ if name in sent},
    )
    if config.schema not in USER_ATTRIBUTES:
        known = ", ".join(USER_ATTRIBUTES)
        raise failure(f"the configured schema {config.schema} is not valid. Supported schemas: {known}")
    return replace(config, userattr=config.userattr or USER_ATTRIBUTES[config.schema])


def check_config(ctx: Context, config: Config) -> None:
    """Check that a configuration can be used, without connecting."""
    if not _ATTRIBUTE.fullmatch(config.userattr):
        raise failure(f"unsupported userattr {config.userattr!r}")
    if config.password_policy and config.length:
        raise failure("cannot set both 'password_policy' and 'length'")
    check_tls(config.settings(ctx.now_ns))


async def renew_root(ctx: MountContext, *, is_task: bool = False) -> Step:
    """Rotate the password of the engine's own entry; as a task, resume a rotation that a failed leader began."""

    def write_down(step: MountContext) -> Config:
        config = configured(step)
        if not config.next_password and not is_task:
            if not config.binddn:
                raise InvalidRequest("there is no binddn whose password could be changed")
            config = replace(config, next_password=new_password(step, config))
            step.storage.put("config", config)
            step.schedule(ROOT_TASK, step.now_ns + RESUME_SECONDS * NANOSECONDS, target=TARGET)
        return config

    def forget(step: MountContext) -> None:
        config = configured(step)
        if config.next_password == password:
            step.storage.put("config", replace(config, next_password=""))
            step.unschedule(ROOT_TASK)

    def keep(step: MountContext) -> Response:
        config = step.storage.get("config", Config)
        if config is not None and password and config.next_password == password:
            rotated = {"bindpass": password, "last_password": config.bindpass, "rotated_ns": step.now_ns}
            step.storage.put("config", replace(config, next_password="", **rotated))
            step.emit("ldap/root-rotate", "config")
            step.unschedule(ROOT_TASK)
        return Response()

    async with locked(ctx, [ROOT_TASK]):
        config = await ctx.atomically(write_down)
        password = config.next_password
        settings = config.settings(ctx.now_ns)

        def change(directory: Directory) -> None:
            if directory.password == password:  # an earlier leader has done it
                return
            dn = (
                directory.find_one(config.userdn, "userPrincipalName", settings.user)
                if config.upndomain
                else config.binddn
            )
            config.set_password(directory, dn, password)

        if password:
            ctx.emit_on_failure("ldap/root-rotate-fail", "config")
            try:
                await call_directory(ctx, settings, change)
            except InvalidRequest:
                await ctx.atomically(forget)
                raise
    return keep


def configured(ctx: Context) -> Config:
    """Return the configuration.

    Raises:
        InvalidRequest: there is none.
    """
    config = ctx.storage.get("config", Config)
    if config is None:
        raise InvalidRequest("missing LDAP configuration")
    return config


def new_password(ctx: MountContext, config: Config, role_policy: str = "") -> str:
    """Return a password by a role's policy, or by the configured one, or of letters and digits."""
    if policy := role_policy or config.password_policy:
        return ctx.password(policy)
    return new_base62(ctx.random, config.length or PASSWORD_CHARACTERS)
