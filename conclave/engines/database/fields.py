"""The fields that clients send to the database engine: what they mean, and how stored records are shown.

There are three kinds of records (`records.py`): connections, roles and static roles. Each has a `Write…` struct with the
fields of a request, a `changed_…` function that applies them to the stored record, and a `described_…` function for reads.
"""

from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.engines.database.plugins import check_name, plugin_class
from conclave.engines.database.records import Connection, Role, StaticRole
from conclave.engines.database.shown_address import REDACTION, shown_address
from conclave.sdk import (
    HIDDEN,
    MULTILINE,
    PASSWORD_POLICY_NAME,
    Context,
    InvalidRequest,
    common,
    confidential,
    ignored,
    keeps_omitted,
    read_as,
    redacted_in_reads,
    refers_to,
)
from conclave.sdk.databases.statements import has_statements, statement_list
from conclave.sdk.fields.marks import sent_as
from conclave.sdk.fields.root_rotation import ScheduleFields, described_rotation
from conclave.sdk.formats import Seconds, matches_glob, rfc3339

CREDENTIAL_TYPES: Final = frozenset({"password", "rsa_private_key", "client_certificate"})
"""Vault's types. A role with any of them can be stored, and is checked as in Vault, but only `password` is supported."""
_KEY_BITS: Final = {"": 2048, "0": 2048, "2048": 2048, "3072": 3072, "4096": 4096}
_PLACEHOLDERS: Final = ("{{username}}", "{{password}}")
ADDRESS_CHARACTERS_MAX: Final = 8_192
OWN_FIELDS: Final = frozenset(
    {
        "plugin_name",
        "plugin_version",
        "verify_connection",
        "allowed_roles",
        "root_rotation_statements",
        "password_policy",
        "password",
        "skip_static_role_import_rotation",
        *ScheduleFields.__struct_fields__,
    }
)
"""The fields of `WriteConnection` that the engine handles itself. All others go into `Connection.details`, for the plugin."""
_CONNECTION: Final = refers_to("config", admitted_by="allowed_roles")
_STATEMENTS: Final = sent_as("array", of="string")
_PRIVATE_KEY_FIELDS: Final = frozenset({"tls_certificate_key", "private_key"})
TLS_FIELDS: Final = (
    "tls",
    "ca_cert",
    "tls_ca",
    "tls_certificate",
    "private_key",
    "tls_certificate_key",
    "tls_server_name",
)
"""The fields that enable TLS, each in some of the plugins."""


@common("plugin_name", "connection_url", "host", "port", "username", "password", "allowed_roles", "verify_connection")
@keeps_omitted
class WriteConnection(ScheduleFields):
    """The fields of a connection; those that are not sent stay as they are."""

    plugin_name: Annotated[
        str | None,
        Meta(
            description="Required for a new connection. `KIND-database-plugin`, with a KIND such as `postgresql`, "
            "`mysql`, `mongodb`, `redis` or `valkey`."
        ),
    ] = None
    plugin_version: Annotated[str | None, ignored("each node runs the version that is installed")] = None
    verify_connection: Annotated[
        bool | None, Meta(description="Whether to log in before the write succeeds; `true` by default.")
    ] = None
    skip_static_role_import_rotation: Annotated[
        bool | None,
        Meta(description="The default of `skip_import_rotation` for new static roles."),
    ] = None
    auth_type: Annotated[
        str | None, Meta(description="Must be empty: logins by a cloud's IAM are not supported."), HIDDEN
    ] = None
    self_managed: Annotated[bool | None, Meta(description="Must be false: only Vault Enterprise has this."), HIDDEN] = (
        None
    )
    allowed_roles: Annotated[
        list[str] | None,
        Meta(description="Roles that may use the connection; `*` for all."),
        refers_to("roles", "static-roles", is_checked=False),
    ] = None
    root_rotation_statements: Annotated[
        Any,
        Meta(description="SQL statements that change the engine's own password; the plugin's by default."),
        _STATEMENTS,
        read_as("root_credentials_rotate_statements"),
        MULTILINE,
    ] = None
    password_policy: Annotated[
        str | None, Meta(description="The password policy for new passwords."), PASSWORD_POLICY_NAME
    ] = None
    connection_url: Annotated[
        str | None,
        Meta(
            description="Required for a new connection, except to Redis. "
            "The address, with the placeholders {{username}} and {{password}}."
        ),
        redacted_in_reads(REDACTION),
    ] = None
    username: Annotated[str | None, Meta(description="The engine's own account.")] = None
    password: Annotated[str | None, Meta(description="The password of `username`."), confidential()] = None
    username_template: Annotated[
        str | None, Meta(description="A template for the names of accounts; the plugin's by default.")
    ] = None
    disable_escaping: Annotated[
        bool | None, Meta(description="Put username and password into the address as they are.")
    ] = None
    max_open_connections: Annotated[
        int | None, Meta(description="Maximum of open connections, up to 100; `4` by default.")
    ] = None
    max_idle_connections: Annotated[
        int | None, Meta(description="Maximum of idle connections; `max_open_connections` by default.")
    ] = None
    max_connection_lifetime: Annotated[
        str | int | None, Meta(description="Maximum age of a connection; 0: unlimited."), sent_as("duration")
    ] = None
    password_authentication: Annotated[
        str | None,
        Meta(
            description="PostgreSQL: unless this is `password`, statements get a `scram-sha-256` verifier, which keeps "
            "passwords out of the database's log."
        ),
    ] = None
    tls_ca: Annotated[
        str | None,
        Meta(description="PostgreSQL, MySQL and MongoDB: CA certificates for the server, as PEM."),
        MULTILINE,
    ] = None
    tls_certificate: Annotated[
        str | None,
        Meta(description="PostgreSQL: a client certificate, as PEM."),
        MULTILINE,
    ] = None
    private_key: Annotated[
        str | None,
        Meta(description="PostgreSQL: the key of `tls_certificate`, as PEM."),
        confidential(),
        MULTILINE,
    ] = None
    tls_server_name: Annotated[str | None, Meta(description="MySQL: the name in the server's certificate.")] = None
    tls_certificate_key: Annotated[
        str | None,
        Meta(description="MySQL and MongoDB: a client certificate with its key, as PEM."),
        confidential(),
        MULTILINE,
    ] = None
    tls_skip_verify: Annotated[bool | None, Meta(description="MySQL: accept any certificate.")] = None
    write_concern: Annotated[
        str | None, Meta(description="MongoDB: the write concern, as JSON or Base64; the server's by default.")
    ] = None
    connect_timeout: Annotated[
        str | int | None,
        Meta(description="MongoDB: the longest wait for a new connection, in nanoseconds; a minute by default."),
        sent_as("integer"),
    ] = None
    server_selection_timeout: Annotated[
        str | int | None,
        Meta(description="MongoDB: the longest wait for a primary, in nanoseconds; 30 seconds by default."),
        sent_as("integer"),
    ] = None
    socket_timeout: Annotated[
        str | int | None,
        Meta(description="MongoDB: the longest wait for a response, in nanoseconds; a minute by default."),
        sent_as("integer"),
    ] = None
    host: Annotated[str | None, Meta(description="Redis: the server; required without `connection_url`.")] = None
    port: Annotated[int | None, Meta(description="Redis: the port; required without `connection_url`.")] = None
    tls: Annotated[
        bool | None,
        Meta(description="Redis: whether the server has TLS. Unless it is sent, only a local server needs none."),
    ] = None
    insecure_tls: Annotated[bool | None, Meta(description="Redis: accept any certificate.")] = None
    ca_cert: Annotated[str | None, Meta(description="Redis: CA certificates for the server, as PEM."), MULTILINE] = None


@common("db_name", "creation_statements", "default_ttl", "max_ttl")
@keeps_omitted
class WriteRole(Struct):
    """The fields of a role; those that are not sent stay as they are."""

    db_name: Annotated[str | None, Meta(description="Required for a new role. The connection's name."), _CONNECTION] = (
        None
    )
    creation_statements: Annotated[
        Any,
        Meta(description="Statements that create an account. See docs/reference/databases.md."),
        _STATEMENTS,
        MULTILINE,
    ] = None
    revocation_statements: Annotated[
        Any,
        Meta(description="Statements that delete an account; the plugin's by default. Redis ignores them."),
        _STATEMENTS,
        MULTILINE,
    ] = None
    renew_statements: Annotated[
        Any, Meta(description="SQL statements that renew an account; the plugin's by default."), _STATEMENTS, MULTILINE
    ] = None
    rollback_statements: Annotated[
        Any, ignored("a failed creation is rolled back, or the account is deleted"), _STATEMENTS
    ] = None
    default_ttl: Annotated[Seconds | None, Meta(description="Lifetime of accounts; 0 for the mount's default.")] = None
    max_ttl: Annotated[
        Seconds | None, Meta(description="Maximum lifetime with renewals; 0 for the mount's maximum.")
    ] = None
    credential_type: Annotated[str | None, Meta(description="`password` by default; no other type is supported.")] = (
        None
    )
    credential_config: Annotated[
        dict[str, str] | None,
        Meta(description='`{"password_policy": NAME}` overrides the connection\'s password policy.'),
    ] = None


@common("db_name", "username", "rotation_period", "rotation_schedule")
@keeps_omitted
class WriteStaticRole(Struct):
    """The fields of a static role; those that are not sent stay as they are."""

    db_name: Annotated[str | None, Meta(description="Required for a new role. The connection's name."), _CONNECTION] = (
        None
    )
    username: Annotated[
        str | None, Meta(description="Required for a new role. An existing account; cannot be changed.")
    ] = None
    rotation_period: Annotated[
        Seconds | None, Meta(description="Time between rotations. A role needs either this or `rotation_schedule`.")
    ] = None
    rotation_schedule: Annotated[
        str | None,
        Meta(description="When to rotate the password, as in cron; in UTC, or in the zone after `CRON_TZ=`."),
    ] = None
    rotation_window: Annotated[
        Seconds | None, Meta(description="How late a scheduled rotation may be; at least an hour. 0: any time.")
    ] = None
    rotation_statements: Annotated[
        Any,
        Meta(description="SQL statements that change the password; the plugin's by default."),
        _STATEMENTS,
        MULTILINE,
    ] = None
    skip_import_rotation: Annotated[
        bool | None,
        Meta(
            description="Do not rotate the password when the role is created. By default, the connection's "
            "`skip_static_role_import_rotation` applies."
        ),
    ] = None
    self_managed_password: Annotated[
        str | None, Meta(description="Must be empty: only Vault Enterprise has this."), HIDDEN
    ] = None
    credential_type: Annotated[str | None, Meta(description="`password` by default; no other type is supported.")] = (
        None
    )
    credential_config: Annotated[
        dict[str, str] | None,
        Meta(description='`{"password_policy": NAME}` overrides the connection\'s password policy.'),
    ] = None


def changed_connection(before: Connection | None, sent: WriteConnection) -> Connection:
    """Return a connection with the sent fields.

    Raises:
        InvalidRequest: one of them is missing or cannot be used.
    """
    stored_plugin = before.plugin if before else ""
    plugin = sent.plugin_name or stored_plugin
    if not plugin:
        raise InvalidRequest("empty plugin name")
    if before is None or plugin != before.plugin:
        check_name(plugin)
    _check_supported(sent, plugin)
    _check_no_placeholders(sent)
    given = {
        name: value for name, value in structs.asdict(sent).items() if name not in OWN_FIELDS and value is not None
    }
    old = before or Connection(plugin, details={})
    details = old.details | given
    return structs.replace(
        old,
        plugin=plugin,
        details=details,
        username=str(details.get("username") or ""),
        opened=old.opened + 1,  # A new number makes the engine open its connections again, with these settings.
        **_own_changes(sent),
    )


def _own_changes(sent: WriteConnection) -> dict[str, Any]:
    """Return the attributes of a `Connection` that a write sets, apart from the plugin's details."""
    changes: dict[str, Any] = {
        "password": sent.password,
        "allowed_roles": sent.allowed_roles,
        "password_policy": sent.password_policy,
        "is_verified": sent.verify_connection,
        "skips_import_rotation": sent.skip_static_role_import_rotation,
        "is_rotation_disabled": sent.disable_automated_rotation,
    }
    if sent.password is not None:
        changes["next_password"] = ""  # The sent password also replaces that of an unfinished rotation.
    if sent.root_rotation_statements is not None:
        changes["root_rotation_statements"] = statement_list(sent.root_rotation_statements, "root_rotation_statements")
    return {name: value for name, value in changes.items() if value is not None}


def _check_no_placeholders(sent: WriteConnection) -> None:
    for value in (sent.username, sent.password):
        if value and any(placeholder in value for placeholder in _PLACEHOLDERS):
            raise InvalidRequest("username and password must not contain {{username}} or {{password}}")


def _check_supported(sent: WriteConnection, plugin: str) -> None:
    if sent.auth_type or sent.self_managed:
        raise InvalidRequest(
            "auth_type and self_managed are not supported: the engine logs in with an account of its own"
        )
    applied = plugin_class(plugin).tls_fields
    for name in TLS_FIELDS:
        if getattr(sent, name) and name not in applied:
            message = f"{plugin} does not use {name}; TLS is set in connection_url"
            if applied:
                message += f", and by {', '.join(applied)}"
            raise InvalidRequest(message)
    if len(sent.connection_url or "") > ADDRESS_CHARACTERS_MAX:
        raise InvalidRequest(f"connection_url has more than {ADDRESS_CHARACTERS_MAX} characters")
    for name in ("connection_url", "username", "password", "host"):
        if "\0" in (getattr(sent, name) or ""):
            raise InvalidRequest(f"{name} contains a null character")


def has_password_in_address(connection: Connection) -> bool:
    """Tell whether the address itself contains a password."""
    address = str(connection.details.get("connection_url") or "")
    return shown_address(address) != address


def described_connection(connection: Connection) -> dict[str, Any]:
    """Return a connection as clients see it."""
    details = {name: value for name, value in connection.details.items() if name not in _PRIVATE_KEY_FIELDS}
    if "connection_url" in details:
        details["connection_url"] = shown_address(str(details["connection_url"]))
    return {
        "allowed_roles": connection.allowed_roles,
        "connection_details": details,
        "password_policy": connection.password_policy,
        "plugin_name": connection.plugin,
        "plugin_version": "",
        "root_credentials_rotate_statements": connection.root_rotation_statements,
        "skip_static_role_import_rotation": connection.skips_import_rotation,
        "verify_connection": connection.is_verified,
        **described_rotation(is_disabled=connection.is_rotation_disabled),
    }


def is_allowed(connection: Connection, role: str) -> bool:
    """Tell whether a role may use a connection."""
    return any(matches_glob(allowed, role) for allowed in connection.allowed_roles)


def _checked_type(credential_type: str) -> str:
    if credential_type not in CREDENTIAL_TYPES:
        raise InvalidRequest(f'invalid credential_type "{credential_type}"')
    return credential_type


def changed_role(before: Role | None, sent: WriteRole) -> Role:
    """Return a role with the sent fields.

    Raises:
        InvalidRequest: one of them is missing or cannot be used.
    """
    # For a role without creation statements, Vault has defaults, and some give too many rights (`Plugin.unsafe_creation`).
    # Only a stored or imported role that already relies on them keeps them. `needs_statements` denies them to a new role,
    # and to one that has had statements of its own.
    role = before or Role(db_name="", needs_statements=True)
    if has_statements(role.creation_statements):
        role = structs.replace(role, needs_statements=True)
    fields = {name: value for name, value in structs.asdict(sent).items() if value is not None}
    for name in ("creation_statements", "revocation_statements", "renew_statements", "rollback_statements"):
        if name in fields:
            fields[name] = statement_list(fields[name], name)
    role = structs.replace(role, **fields)
    if not role.db_name:
        raise InvalidRequest("database name is required")
    _checked_type(role.credential_type)
    if "credential_type" in fields or "credential_config" in fields:
        fault = _config_fault(role)
        if fault:
            raise InvalidRequest(f"credential_config validation failed: {fault}")
    if role.max_ttl and role.default_ttl > role.max_ttl:
        raise InvalidRequest("default_ttl cannot be greater than max_ttl")
    return role


def _config_fault(role: Role) -> str:
    """Return why Vault rejects a role's `credential_config`; empty if it does not."""
    config = role.credential_config
    if role.credential_type == "rsa_private_key":
        if (config.get("format") or "pkcs8").lower() != "pkcs8":
            return f"invalid format: {config['format']}"
        if config.get("key_bits", "") not in _KEY_BITS:
            return f"invalid key_bits: {config['key_bits']}"
    if role.credential_type == "client_certificate":
        if config.get("key_type") not in {"rsa", "ec", "ed25519"}:
            return "invalid key_type"
        for name in ("common_name_template", "ca_cert", "ca_private_key"):
            if not config.get(name):
                return f"missing required {name}"
    return ""


def described_role(role: Role) -> dict[str, Any]:
    """Return a role as clients see it."""
    described = structs.asdict(role)
    del described["needs_statements"]
    config = role.credential_config
    if role.credential_type == "rsa_private_key" and not _config_fault(role):
        key_bits = _KEY_BITS[config.get("key_bits", "")]
        described["credential_config"] = {"format": config.get("format") or "pkcs8", "key_bits": key_bits}
    elif not config:
        del described["credential_config"]
    return described


def changed_static_role(before: StaticRole | None, sent: WriteStaticRole) -> StaticRole:
    """Return a static role with the sent fields.

    Raises:
        InvalidRequest: one of them is missing or cannot be used.
    """
    role = before or StaticRole(db_name="", username="")
    is_complete = bool(role.rotated_ns)  # Until its creation has finished, no client sees the role.
    changes_username = sent.username is not None and sent.username != role.username
    if is_complete and changes_username:
        raise InvalidRequest("cannot update static account username")
    if sent.self_managed_password:
        raise InvalidRequest("self_managed_password is not supported: the connection's account changes the passwords")
    # A static role needs a period or a schedule. So 0 and "" keep the stored value, as None does, instead of clearing it.
    timing = role.timing.changed(
        period=sent.rotation_period or None, schedule=sent.rotation_schedule or None, window=sent.rotation_window
    )
    role = structs.replace(role, **structs.asdict(timing))
    fields: dict[str, Any] = {}
    for name in ("db_name", "username", "credential_type", "credential_config"):
        value = getattr(sent, name)
        if value is not None:
            fields[name] = value
    if sent.skip_import_rotation is not None:
        fields["skips_import_rotation"] = sent.skip_import_rotation
    if sent.rotation_statements is not None:
        fields["rotation_statements"] = statement_list(sent.rotation_statements, "rotation_statements")
    role = structs.replace(role, **fields)
    if not role.db_name:
        raise InvalidRequest("database name is required")
    if not role.username:
        raise InvalidRequest("username is a required field to create a static account")
    if not role.period_seconds and not role.schedule:
        raise InvalidRequest("rotation_period is required to create static accounts")
    if _checked_type(role.credential_type) != "password":
        raise InvalidRequest(f'unsupported credential_type: "{role.credential_type}"')
    return role


def last_rotation(ctx: Context, role: StaticRole) -> str:
    """Return when the engine last changed a password; Go's zero time if it never has."""
    return rfc3339(ctx.to_wall(role.rotated_ns)) if role.password else "0001-01-01T00:00:00Z"


def described_static_role(ctx: Context, role: StaticRole) -> dict[str, Any]:
    """Return a static role as clients see it."""
    described: dict[str, Any] = {
        "credential_type": role.credential_type,
        "db_name": role.db_name,
        "last_vault_rotation": last_rotation(ctx, role),
        "rotation_statements": role.rotation_statements,
        "skip_import_rotation": role.skips_import_rotation,
        "username": role.username,
    }
    if role.schedule:
        described["rotation_schedule"] = role.schedule
        if role.window_seconds:
            described["rotation_window"] = role.window_seconds
    else:
        described["rotation_period"] = role.period_seconds
    if role.credential_config:
        described["credential_config"] = role.credential_config
    return described
