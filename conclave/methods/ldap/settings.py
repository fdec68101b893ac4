"""The configuration of the ldap method, its validation, and the filters that its templates produce."""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Annotated, Final, Literal

from msgspec import Meta, structs

from conclave.methods.ldap.messages import Codec, Search
from conclave.providers.ldap import settings as shared
from conclave.providers.ldap.settings import SECRET_FIELDS, DirectoryConfig
from conclave.sdk import (
    PASSWORD_POLICY_NAME,
    InvalidRequest,
    TokenParameters,
    common,
    keeps_omitted,
    normalized,
    one_of,
)
from conclave.sdk.auth import token_fields
from conclave.sdk.auth.checks import overwritten, shown_fields
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.connectors.ldap_client import check_tls, check_urls, filter_value
from conclave.sdk.fields import root_rotation
from conclave.sdk.fields.root_rotation import described_rotation
from conclave.sdk.formats import Record, Template, TemplateError, TextError, pem

TEXT_CHARACTERS_MAX: Final = 4096
"""Limit of filters, names and lists of addresses."""
USER_FILTER: Final = "({{.UserAttr}}={{.Username}})"
GROUP_FILTER: Final = "(|(memberUid={{.Username}})(member={{.UserDN}})(uniqueMember={{.UserDN}}))"
_PEM_FIELDS: Final = ("certificate", "client_tls_cert", "client_tls_key")
SCHEMAS: Final = ("openldap", "ad", "racf")
_ATTRIBUTE: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9;._-]*")


class Config(DirectoryConfig, frozen=True, array_like=True):
    """The stored configuration, with the names of the API. New fields come last, with defaults."""

    url: str = "ldap://127.0.0.1"
    binddn: str = ""
    bindpass: str = ""
    discoverdn: bool = False
    userdn: str = ""
    userattr: str = "cn"
    userfilter: str = USER_FILTER
    upndomain: str = ""
    enable_samaccountname_login: bool = False
    groupdn: str = ""
    groupattr: str = "cn"
    groupfilter: str = GROUP_FILTER
    use_token_groups: bool = False
    anonymous_group_search: bool = False
    case_sensitive_names: bool = False
    username_as_alias: bool = False
    deny_null_bind: bool = True
    dereference_aliases: str = "never"
    max_page_size: int = 0
    connection_timeout: int = 30
    request_timeout: int = 90
    certificate: str = ""
    starttls: bool = False
    insecure_tls: bool = False
    tls_min_version: str = "tls12"
    tls_max_version: str = "tls12"
    client_tls_cert: str = ""
    client_tls_key: str = ""
    parameters: TokenParameters = TokenParameters()
    use_pre111_group_cn_behavior: bool = False
    password_policy: str = ""
    schema: str = "openldap"
    rotation_url: str = ""
    disable_automated_rotation: bool = False
    # The rest is no setting, but the state of the rotation of `bindpass` (`providers/ldap/rotation.py`).
    next_password: str = ""  # stored before the directory gets it; empty between rotations
    last_password: str = ""  # the one before the last rotation
    rotated_ns: int = 0

    @property
    def has_reader(self) -> bool:
        """Whether the method has an account of its own for searches."""
        return bool(self.binddn and self.bindpass)

    def without_passwords(self) -> Config:
        """Return the settings that a rotation does not change."""
        return structs.replace(self, bindpass="", next_password="", last_password="", rotated_ns=0)

    def canonical(self, name: str) -> str:
        """Return the stored form of the name of a user or group."""
        return name.strip() if self.case_sensitive_names else name.strip().lower()

    def user_filter(self, name: str) -> str:
        """Return the filter that finds a user."""
        template = self.userfilter or USER_FILTER
        if not self.upndomain:
            return _rendered(template, UserAttr=self.userattr, Username=name)
        by_principal = _rendered(template, UserAttr="userPrincipalName", Username=f"{name}@{self.upndomain}")
        if not self.enable_samaccountname_login:
            return by_principal
        return f"(|{by_principal}{_rendered(template, UserAttr='sAMAccountName', Username=name)})"

    def group_filter(self, name: str, dn: str) -> str:
        """Return the filter that finds the groups of a user."""
        return _rendered(self.groupfilter, Username=name, UserDN=dn)


@common("url", "binddn", "bindpass", "userdn", "userattr", "groupdn")
@keeps_omitted
class WriteConfig(TokenFields):
    """The fields of `config`; missing ones stay unchanged."""

    url: shared.Urls = None
    binddn: Annotated[str | None, Meta(description="The account that searches for users and groups.")] = None
    bindpass: shared.BindPassword = None
    discoverdn: Annotated[bool | None, Meta(description="Whether to search for users anonymously.")] = None
    userdn: Annotated[str | None, Meta(description="The base of searches for users.")] = None
    userattr: Annotated[
        str | None, Meta(description="The attribute with a user's name; `cn` by default."), normalized(str.lower)
    ] = None
    userfilter: Annotated[
        str | None, Meta(description=f"Template of the filter for a user; `{USER_FILTER}` by default.")
    ] = None
    upndomain: Annotated[str | None, Meta(description="Active Directory: users log in as name@domain.")] = None
    enable_samaccountname_login: Annotated[
        bool | None, Meta(description="With `upndomain`: whether users are also found by sAMAccountName.")
    ] = None
    groupdn: Annotated[str | None, Meta(description="The base of searches for groups.")] = None
    groupattr: Annotated[
        str | None, Meta(description="The attribute with the name or DN of a group; `cn` by default.")
    ] = None
    groupfilter: Annotated[
        str | None, Meta(description=f"Template of the filter for groups; `{GROUP_FILTER}` by default.")
    ] = None
    use_token_groups: Annotated[
        bool | None, Meta(description="Active Directory: take groups, also nested ones, from tokenGroups.")
    ] = None
    anonymous_group_search: Annotated[bool | None, Meta(description="Whether to search for groups anonymously.")] = None
    case_sensitive_names: Annotated[
        bool | None, Meta(description="Whether the names below `users/` and `groups/` keep their case.")
    ] = None
    username_as_alias: Annotated[
        bool | None,
        Meta(
            description="Whether the alias is the name of the login, and not the value of `userattr`. It is set if "
            "two users could otherwise share an alias, as with `upndomain` and `cn`."
        ),
    ] = None
    deny_null_bind: Annotated[
        bool | None, Meta(description="Empty passwords are rejected even with `false`; `true` by default.")
    ] = None
    dereference_aliases: Annotated[
        Literal["never", "finding", "searching", "always"] | None,
        Meta(description="When searches follow aliases; `never` by default."),
    ] = None
    max_page_size: Annotated[int | None, Meta(description="Page size of searches for groups; 0: no paging.")] = None
    connection_timeout: shared.ConnectionTimeout = None
    request_timeout: shared.RequestTimeout = None
    certificate: shared.Authorities = None
    starttls: shared.StartTls = None
    insecure_tls: shared.InsecureTls = None
    tls_min_version: shared.TlsVersion = None
    tls_max_version: shared.TlsVersion = None
    client_tls_cert: shared.ClientCertificate = None
    client_tls_key: shared.ClientKey = None
    use_pre111_group_cn_behavior: Annotated[
        bool | None,
        Meta(
            description="Whether a group's name is taken from its DN only after `CN=` in capitals; with `cn=`, the "
            "whole DN is then the name."
        ),
    ] = None
    password_policy: Annotated[
        str | None, Meta(description="The password policy for `config/rotate-root`."), PASSWORD_POLICY_NAME
    ] = None
    schema: Annotated[
        str | None,
        Meta(description="How `config/rotate-root` sets a password: `openldap` by default, or `ad` or `racf`."),
        one_of(*SCHEMAS),
    ] = None
    rotation_url: Annotated[str | None, Meta(description="Addresses for `config/rotate-root`, instead of `url`.")] = (
        None
    )
    rotation_period: root_rotation.Period = None
    rotation_schedule: root_rotation.Cron = None
    rotation_window: root_rotation.Window = None
    rotation_policy: root_rotation.Policy = None
    disable_automated_rotation: root_rotation.Disabled = None
    overwrite_rotated: root_rotation.Overwrite = None


def changed(before: Config, sent: WriteConfig) -> Config:
    """Return the configuration after a write. It imports the LDAP library, so it must not run on the event loop.

    Raises:
        InvalidRequest: a field is invalid, or the library is not installed.
    """
    config = overwritten(before, sent)
    config = config.replacing(before)  # Another account or password discards the state of a rotation.
    for field, value in structs.asdict(config).items():
        if isinstance(value, str) and field not in _PEM_FIELDS and len(value) > TEXT_CHARACTERS_MAX:
            raise InvalidRequest(f"'{field}' has at most {TEXT_CHARACTERS_MAX} characters")
    config = structs.replace(
        _with_client_pair(config),
        userattr=config.userattr.strip().lower() or "cn",
        groupattr=config.groupattr.strip() or "cn",
        parameters=token_fields.merged(before.parameters, sent),
    )
    if not (_ATTRIBUTE.fullmatch(config.userattr) and _ATTRIBUTE.fullmatch(config.groupattr)):
        raise InvalidRequest("'userattr' and 'groupattr' must be names of attributes")
    if config.schema.lower() not in ("", *SCHEMAS):
        raise InvalidRequest(f"'schema' must be one of {', '.join(SCHEMAS)}")
    if config.rotation_url:
        check_urls(config.rotation_url)
    check_tls(config.connection())
    _check_filter("userfilter", lambda: config.user_filter("name"))
    if config.groupfilter:
        _check_filter("groupfilter", lambda: config.group_filter("name", "cn=name"))
    return config


def described(config: Config) -> dict[str, object]:
    """Return the configuration for a read, without its secrets."""
    return shown_fields(config, *SECRET_FIELDS) | described_rotation(is_disabled=config.disable_automated_rotation)


def filter_warnings(config: Config) -> list[str]:
    """Return the only warning about a configuration that Vault has, too."""
    if config.userfilter and ".UserAttr" not in config.userfilter and not config.username_as_alias:
        return ["'userfilter' does not use {{.UserAttr}}: users with the same 'userattr' share one entity"]
    return []


def advice_about(config: Config) -> list[str]:
    """Return advice about valid settings that may not do what the operator expects."""
    warnings = []
    if not config.deny_null_bind:
        warnings.append("'deny_null_bind' has no effect: empty passwords are always rejected")
    return warnings


def _check_filter(field: str, render: Callable[[], str]) -> None:
    # Encoding a search makes the LDAP library parse its filter. Nothing is sent, so the other values do not matter.
    codec = Codec()
    try:
        codec.search(message_id=1, search=Search(base="", filter=render(), attribute="cn"))
    except InvalidRequest as error:
        raise InvalidRequest(f"invalid {field}: {error}") from None


def _with_client_pair(config: Config) -> Config:
    if bool(config.client_tls_cert) != bool(config.client_tls_key):
        raise InvalidRequest("both client_tls_cert and client_tls_key must be set")
    if not config.client_tls_cert:
        return config
    try:
        certificate = pem.certificates(config.client_tls_cert.encode(), "client_tls_cert")
        key = pem.private_key(config.client_tls_key.encode(), "client_tls_key")
    except TextError as error:
        raise InvalidRequest(f"failed to parse client X509 key pair: {error}") from None
    return structs.replace(config, client_tls_cert=certificate, client_tls_key=key)


_template: Final = lru_cache(maxsize=128)(Template.parse)


def _rendered(template: str, **values: str) -> str:
    # `filter_value` escapes each value, so that a typed name cannot change the structure of the filter.
    try:
        return _template(template).render(Record({name: filter_value(text) for name, text in values.items()})).strip()
    except TemplateError as error:
        raise InvalidRequest(str(error)) from None
