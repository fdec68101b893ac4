"""The routes `config` and `rotate-root` of the ldap engine: how it reaches the directory, and its own password there.

The engine logs in, or *binds*, as the entry `binddn` with the password `bindpass`. A *DN* (distinguished name) is the full
name of an entry, such as `cn=admin,dc=example,dc=com`. The *schema* is the kind of directory.

`ROOT_ROTATION` changes `bindpass` on request or on a schedule. Afterwards only this mount knows the password. So each write
of the configuration goes through `ROOT_ROTATION`, which keeps it from losing a rotated password (`sdk/root_credentials/`).
"""

import re
from contextlib import AbstractAsyncContextManager
from typing import Annotated, Any, Final, Literal, override
from urllib.parse import unquote

from msgspec import Meta, field
from msgspec.structs import asdict, replace

from conclave.providers.ldap import settings as shared
from conclave.providers.ldap.rotation import BindRotation
from conclave.providers.ldap.sessions import TARGET, Session, open_session
from conclave.providers.ldap.settings import PASSWORD_CHARACTERS, SECRET_FIELDS, DirectoryConfig
from conclave.sdk import (
    HIDDEN,
    PASSWORD_POLICY_NAME,
    Context,
    Engine,
    InternalError,
    InvalidRequest,
    Later,
    MountContext,
    Response,
    common,
    hints,
    keeps_omitted,
    one_of,
    operation,
    or_not_found,
)
from conclave.sdk.connectors.deletions import ConnectionDeletion
from conclave.sdk.connectors.ldap_client import (
    DirectorySettings,
    EntryChange,
    ValueChange,
    check_tls,
    check_urls,
    password_changes,
)
from conclave.sdk.crypto import new_base62
from conclave.sdk.fields.marks import normalized
from conclave.sdk.fields.root_rotation import ScheduleFields, described_rotation
from conclave.sdk.formats import Seconds, rfc3339

PASSWORD_CHARACTERS_MAX: Final = 1_024
USER_ATTRIBUTES: Final = {"openldap": "cn", "racf": "racfid", "ad": "userPrincipalName"}
"""By schema, the attribute that holds a user's name."""
_ATTRIBUTE: Final = re.compile(r"[A-Za-z][A-Za-z0-9-]{0,63}|\d+(\.\d+){1,31}")
_NOT_SHOWN: Final = (*SECRET_FIELDS, "only_shown")  # A read shows the fields within `only_shown` instead.
# The engine does use one of these: `_store_config` passes `disable_automated_rotation` on to the schedule.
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
_OF_ROLES: Final = Meta(description="Must be empty: roles and libraries limit the lifetimes of passwords.")
_OF_LOGINS: Final = Meta(description="Stored, but not used.")


class Config(DirectoryConfig, frozen=True, array_like=True):
    """The configuration, as it is stored: Vault's fields by their names. New fields come last, with defaults.

    Attributes:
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
    # The next three belong to rotations of `bindpass`; `DirectoryConfig` describes them.
    next_password: str = ""
    last_password: str = ""
    rotated_ns: int = 0
    only_shown: dict[str, Any] = field(default_factory=dict)

    def settings(self, now_ns: int) -> DirectorySettings:
        """Return how to connect and log in."""
        user = f"{self.binddn}@{self.upndomain}" if self.binddn and self.upndomain else self.binddn
        # Logins try `bindpass`, then the next password of an unfinished rotation, and for a while the one before the last
        # rotation. With a next password, `bindpass` may be wrong. `is_unsure` then makes logins take turns, because parallel
        # failures could lock the account.
        passwords = self.bind_passwords(now_ns)
        return replace(self.connection(), user=user, passwords=passwords, is_unsure=bool(self.next_password))

    @property
    def bind_name(self) -> str:
        """The user's name in `binddn`: "cn=NAME,…", "NAME@domain", or the part after a domain and a backslash."""
        if "=" in self.binddn:
            return _plain(self.binddn).partition(",")[0].partition("=")[2]
        return _plain(self.binddn.rpartition("\\")[2]).partition("@")[0]

    def is_own(self, username: str, dn: str) -> bool:
        """Tell whether the engine logs in with this account's password. Without its DN, the name decides."""
        own = _plain(self.binddn)
        name = _plain(username)
        if not (own and self.bindpass):
            return False
        if "=" not in own:  # `binddn` is no DN, but a login name such as "admin@corp.example".
            return name in {own, self.bind_name, _plain(f"{own}@{self.upndomain}")}
        if dn:
            return _plain(dn) == own
        # The account's DN is unknown. It would start with the user's name, and lie somewhere below `userdn`.
        return own.startswith(_plain(f"{self.userattr}={name},")) and own.endswith(_plain(self.userdn))

    def password_removal(self, dn: str, unknown: str) -> EntryChange:
        """Return the change that forbids logins as an entry.

        Except in OpenLDAP, an entry must have a password. It then gets `unknown`, a password that nobody knows.
        """
        if self.schema == "openldap":
            return EntryChange("modify", dn, [ValueChange("replace", "userPassword")])
        return self.password_change(dn, unknown)

    def password_change(self, dn: str, password: str) -> EntryChange:
        """Return the change that gives an entry a new password."""
        changes = password_changes(self.schema, password, is_phrase=self.credential_type == "phrase")
        return EntryChange("modify", dn, changes)


@common("url", "binddn", "bindpass", "userdn", "schema")
@keeps_omitted
class WriteConfig(ScheduleFields):
    """The fields of `config`; those that are not sent stay as they are."""

    # For policies only: a rule that denies a DN denies it in upper and lower case. The handler gets it as it was sent.
    binddn: Annotated[
        str | None, Meta(description="The DN with which the engine logs in."), normalized(str.lower, only_denies=True)
    ] = None
    bindpass: shared.BindPassword = None
    url: shared.Urls = None
    userdn: Annotated[str | None, Meta(description="The entry below which users are searched by their names.")] = None
    userattr: Annotated[
        str | None,
        Meta(
            description="The attribute with a user's name; "
            "by default `cn` (openldap), `userPrincipalName` (ad) or `racfid` (racf)."
        ),
    ] = None
    schema: Annotated[
        str | None,
        Meta(description="The kind of directory: `ad`, `racf`, or `openldap` by default."),
        one_of("openldap", "ad", "racf"),
    ] = None
    credential_type: Annotated[
        Literal["password", "phrase"] | None,
        Meta(description="What RACF users log in with: `phrase`, or `password` by default."),
    ] = None
    password_policy: Annotated[
        str | None, Meta(description="The password policy for new passwords."), PASSWORD_POLICY_NAME
    ] = None
    length: Annotated[
        Annotated[int, Meta(ge=0, le=PASSWORD_CHARACTERS_MAX)] | None,
        Meta(description="The length of new passwords without a policy; `64` by default."),
    ] = None
    ttl: Annotated[Seconds | None, _OF_ROLES, HIDDEN] = None
    max_ttl: Annotated[Seconds | None, _OF_ROLES, HIDDEN] = None
    skip_static_role_import_rotation: Annotated[
        bool | None, Meta(description="The default of `skip_import_rotation` for new static roles.")
    ] = None
    upndomain: Annotated[
        str | None, Meta(description="Active Directory: the engine logs in as `binddn@upndomain`.")
    ] = None
    starttls: shared.StartTls = None
    insecure_tls: shared.InsecureTls = None
    certificate: shared.Authorities = None
    client_tls_cert: shared.ClientCertificate = None
    client_tls_key: shared.ClientKey = None
    tls_min_version: shared.TlsVersion = None
    tls_max_version: shared.TlsVersion = None
    request_timeout: shared.RequestTimeout = None
    connection_timeout: shared.ConnectionTimeout = None
    anonymous_group_search: Annotated[bool | None, _OF_LOGINS] = None
    case_sensitive_names: Annotated[bool | None, _OF_LOGINS] = None
    deny_null_bind: Annotated[bool | None, Meta(description="Stored, but not used; `true` by default.")] = None
    dereference_aliases: Annotated[str | None, Meta(description="Stored, but not used; `never` by default.")] = None
    discoverdn: Annotated[bool | None, _OF_LOGINS] = None
    enable_samaccountname_login: Annotated[bool | None, _OF_LOGINS] = None
    groupattr: Annotated[str | None, Meta(description="Stored, but not used; `cn` by default.")] = None
    groupdn: Annotated[str | None, _OF_LOGINS] = None
    groupfilter: Annotated[str | None, Meta(description="Stored, but not used; Vault's filter by default.")] = None
    max_page_size: Annotated[int | None, _OF_LOGINS] = None
    use_pre111_group_cn_behavior: Annotated[bool | None, _OF_LOGINS] = None
    use_token_groups: Annotated[bool | None, _OF_LOGINS] = None
    userfilter: Annotated[str | None, Meta(description="Stored, but not used; Vault's filter by default.")] = None
    username_as_alias: Annotated[bool | None, _OF_LOGINS] = None


class ConfigOperations(Engine):
    @operation("config", update=WriteConfig)
    def write_config(self, ctx: MountContext, body: WriteConfig) -> Response | Later:
        """Set or change the connection to the directory, without testing it."""
        before = ctx.storage.get("config", Config) or Config()
        # `with_default_tls` turns on an omitted `starttls` if a new remote host would get passwords in clear. `write` drops
        # an outdated `bindpass`, or tests one that would replace a rotated password. It then calls `_store_config`.
        return ROOT_ROTATION.write(ctx, before.with_default_tls(body), self._store_config)

    def check_account(self, ctx: Context, config: Config) -> None:
        """Reject a new `binddn` that a role or library manages. The engine, which knows those, overrides this."""

    def _store_config(self, ctx: MountContext, body: WriteConfig) -> Response:
        if body.ttl or body.max_ttl:
            raise InvalidRequest(
                "ttl and max_ttl of the configuration limit no password; set them in a role or library set, "
                "or set a static role's rotation_period"
            )
        config = changed_config(ctx.storage.get("config", Config) or Config(), body)
        check_config(ctx, config)
        new_password(ctx, config)  # only to reject a password policy that cannot generate a password
        is_clear = not config.starttls and any(url.lower().startswith("ldap:") for url in check_urls(config.url))
        if is_clear and (config.certificate or config.client_tls_cert):
            ctx.warn("The certificates are not used with an ldap:// address: use ldaps://, or set starttls=true.")
        self.check_account(ctx, config)
        # `storing` keeps a rotated password as a second one, if no login could prove the new `bindpass`.
        with ROOT_ROTATION.storing(ctx, body):
            ctx.storage.put("config", config)
        # `save` stores the schedule of rotations. `schedule` plans the work that a rotation has left: finishing it, or
        # erasing the former password. Both read the new configuration, so they come after the `put`.
        ROOT_ROTATION.save(ctx, body, is_disabled=config.only_shown.get("disable_automated_rotation", False))
        ROOT_ROTATION.schedule(ctx)
        return Response()

    @operation("config", read=True)
    def read_config(self, ctx: Context) -> Response:
        """Return how the directory is reached, without passwords."""
        config = or_not_found(ctx.storage.get("config", Config))
        shown = {name: value for name, value in asdict(config).items() if name not in _NOT_SHOWN}
        # For the schedule and for the unused fields, the defaults come first, and the stored values override them.
        shown |= described_rotation(is_disabled=False) | ROOT_ROTATION.described(ctx) | ONLY_SHOWN | config.only_shown
        hidden = {name for name in ("length", "password_policy") if not shown[name]}
        hidden |= {name for name, value in shown.items() if value is None}
        if config.rotated_ns:
            shown["last_bind_password_rotation"] = rfc3339(ctx.to_wall(config.rotated_ns))
        return Response({name: value for name, value in sorted(shown.items()) if name not in hidden})

    @operation("config", delete=ConnectionDeletion)
    async def delete_config(self, ctx: MountContext, body: ConnectionDeletion) -> Response:
        """Revoke all leases, and then delete the configuration. If a revocation fails, the configuration stays."""

        def delete(step: MountContext) -> Response:
            step.storage.delete("config")
            ROOT_ROTATION.forget(step)
            ROOT_ROTATION.schedule(step)
            return Response()

        if not ctx.storage.exists("config"):
            return Response()
        async with body.revoking(ctx, TARGET):
            return await ctx.atomically(delete)

    @operation("rotate-root", update=True)
    @hints(
        title="Rotate the root password",
        destroys="The current password stops working. Only this mount knows the new one, and nobody can read it.",
    )
    async def rotate_root(self, ctx: MountContext) -> Response:
        """Rotate the password of the engine's own entry; nobody else knows the new one."""
        return await ROOT_ROTATION.rotate_root(ctx)


def _plain(name: str) -> str:
    """Return a name or DN without the escapes, case and spaces that directories ignore."""
    # A DN escapes a byte with a backslash and two hexadecimal digits. These become percent escapes, which `unquote`
    # decodes.
    unescaped = unquote(re.sub(r"\\(?=[0-9A-Fa-f]{2})", "%", name.replace("%", "%25"))).replace("\\", "")
    return re.sub(r" ?([,=+]) ?", r"\1", " ".join(unescaped.casefold().split()))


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
    config = replace(config, userattr=config.userattr or USER_ATTRIBUTES[config.schema])
    return config.replacing(before)  # Other credentials drop the passwords of earlier rotations.


def check_config(ctx: Context, config: Config) -> None:
    """Check that a configuration can be used, without connecting."""
    if not _ATTRIBUTE.fullmatch(config.userattr):
        raise failure(f"unsupported userattr {config.userattr!r}")
    if config.password_policy and config.length:
        raise failure("cannot set both 'password_policy' and 'length'")
    check_tls(config.settings(ctx.now_ns))


class _RootRotation(BindRotation):
    config_type = Config

    @override
    def check(self, ctx: Context) -> None:
        if not configured(ctx).binddn:
            raise InvalidRequest("there is no binddn whose password could be changed")
        if not configured(ctx).bindpass:
            raise InvalidRequest("there is no bindpass that could be changed")

    @override
    def generate(self, step: MountContext) -> str:
        return new_password(step, configured(step))

    @override
    def settings_of(self, ctx: Context, config: Config) -> DirectorySettings:
        return config.settings(ctx.now_ns)

    @override
    async def password_change(self, ctx: Context, session: Session, password: str) -> EntryChange:
        config = configured(ctx)
        user = self.settings(ctx).user
        if not config.upndomain:
            return config.password_change(user, password)
        # With `upndomain`, the engine logs in as "name@domain". A change needs the entry's DN.
        dn = await session.read(lambda directory: directory.find_one(config.userdn, "userPrincipalName", user))
        return config.password_change(dn, password)


ROOT_ROTATION: Final = _RootRotation()


def engine_session(ctx: MountContext, *secrets: str) -> AbstractAsyncContextManager[Session]:
    """Log in as `binddn`; see `open_session`."""
    return open_session(ctx, lambda: configured(ctx).settings(ctx.now_ns), *secrets)


def failure(text: str) -> InternalError:
    """Return an error that Vault returns with status 500, in its form."""
    return InternalError(f"1 error occurred:\n\t* {text}\n\n")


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
