"""The `connection_url` of MySQL, as Vault's driver go-sql-driver/mysql reads it.

    {{username}}:{{password}}@tcp(db:3306)/shop?tls=true&timeout=5s&wait_timeout=60

* Parameters of that driver are applied or dropped here; the others are session variables.
* With `Settings.defaults_to_tls`, a missing parameter `tls` counts as `true`, unless the server is local.
* TLS that a parameter or field requests is mandatory, unless `tls=preferred` or `allowFallbackToPlaintext` is given.
* Messages never quote the address, because any part of a malformed one may be a password. Pure.

Source: the section "DSN (Data Source Name)" of the driver's README.
"""

import re
import ssl
from collections.abc import Sequence
from typing import Any, Final
from urllib.parse import unquote, unquote_plus

from msgspec import Struct

from conclave.sdk import InvalidRequest
from conclave.sdk.databases import Settings
from conclave.sdk.databases.statements import expanded
from conclave.sdk.databases.tls import certificates_of, key_of
from conclave.sdk.formats import NANOSECONDS, Tls, are_local, clean_value, parse_duration_ns

PORT: Final = 3306
HOSTS_MAX: Final = 16
"""The most hosts of an account that its lease remembers."""
FORM: Final = "connection_url must have the form {{username}}:{{password}}@tcp(HOST:PORT)/"
_OF_DRIVER: Final = frozenset(
    {
        "allowAllFiles",
        "allowCleartextPasswords",
        "allowFallbackToPlaintext",
        "allowNativePasswords",
        "allowOldPasswords",
        "charset",
        "checkConnLiveness",
        "clientFoundRows",
        "collation",
        "columnsWithAlias",
        "compress",
        "connectionAttributes",
        "interpolateParams",
        "loc",
        "maxAllowedPacket",
        "multiStatements",
        "parseTime",
        "readTimeout",
        "rejectReadOnly",
        "timeTruncate",
        "timeout",
        "tinyInt1IsBool",
        "tls",
        "writeTimeout",
    }
)
"""The parameters of the Go driver; all others are session variables."""
_SERVER: Final = re.compile(r"(?P<net>tcp[46]?|unix)?(?:\((?P<host>.*)\))?", re.DOTALL)
"""`tcp(db:3306)` or `unix(/tmp/mysql.sock)`; both parts are optional."""
_HOST: Final = re.compile(
    r"""
    \[ (?P<ipv6> [^\]]*+ ) \] (?: : (?P<ipv6_port> .* ) )?      # [::1]:3306
    | (?P<name> [^:]*+ ) (?: : (?P<port> [^:]*+ ) )?            # db:3306
    """,
    re.VERBOSE,
)
_SECURITY_PARAMETER: Final = re.compile(r"ssl|tls|pubkey|encrypt|certificate", re.IGNORECASE)
_VARIABLE: Final = re.compile(r"(?:@@?)?[\w.]+", re.ASCII)
"""`wait_timeout`, `@mine` or `@@session.sql_mode`."""
_HOST_OF_NAME: Final = re.compile(
    r"""
    \{\{ \s*+ (?:user)?name \s*+ \}\}   # {{name}} or {{username}}
    [\\'"`]{0,8} \s*+ @ \s*+            # Quotes may be escaped or doubled.
    [\\'"`]{0,8}
    (?P<host> [\w.%:/-]{1,255} )
    """,
    re.VERBOSE,
)
"""Finds `10.%` in `'{{name}}'@'10.%'`."""
_TRUE: Final = frozenset({"1", "true"})


class Address(Struct, frozen=True):
    """How to connect.

    Attributes:
        server: the driver's arguments `host` and `port`, or `unix_socket`.
        user: may contain `{{username}}`.
        password: may contain `{{password}}`.
        tls: None for clear text.
        may_fall_back: whether clear text is acceptable if the server offers no TLS.
        allows_clear_password: whether the password itself may be sent without TLS.
        allows_native_password: whether the plugin mysql_native_password may be used.
        variables: of the session, with their values as SQL.
        connect_seconds: the limit of a login; None: the request's deadline.
        statement_seconds: that of a statement.
    """

    server: dict[str, Any]
    user: str
    password: str
    database: str
    tls: Tls | None
    may_fall_back: bool
    allows_clear_password: bool
    allows_native_password: bool
    variables: dict[str, str]
    connect_seconds: float | None
    statement_seconds: float | None

    def __repr__(self) -> str:
        return f"Address({self.server!r})"

    @property
    def is_exposed(self) -> bool:
        """Whether another host can get the password without proving its name."""
        is_verified = self.tls is not None and self.tls.checks_name and not self.may_fall_back
        return not (is_verified or are_local([self.server.get("host")]))


def address_of(settings: Settings) -> Address:
    """Return how to connect.

    Raises:
        InvalidRequest: the address is malformed, or requests an unsupported feature.
    """
    text = clean_value(str(settings.details.get("connection_url") or ""))
    if not text:
        raise InvalidRequest("connection_url cannot be empty")
    account, server, path = _split(text)
    if settings.is_confined and server["net"] == "unix":
        raise InvalidRequest("in a namespace, connection_url cannot name a Unix socket")
    database, _, query = path.partition("?")
    given = _parameters(query)
    user, _, password = account.partition(":")
    if settings.is_static:  # This is the login of a static role, which may have no rights on the connection's database.
        user = "{{username}}"
        password = "{{password}}"  # noqa: S105  (a placeholder)
        database = ""
    place = _server(server["net"] or "tcp", server["host"] or "")
    if settings.defaults_to_tls and not given.get("tls") and not are_local([place.get("host")]):
        given["tls"] = "true"
    tls, may_fall_back = _tls(given, settings.details)
    return Address(
        server=place,
        user=user,
        password=password,
        database=unquote(database),
        tls=tls,
        may_fall_back=may_fall_back,
        allows_clear_password=given.get("allowCleartextPasswords", "").lower() in _TRUE,
        allows_native_password=given.get("allowNativePasswords", "true").lower() in _TRUE,
        variables=_variables(given, is_new=settings.is_new),
        connect_seconds=_seconds(given.get("timeout", "")),
        statement_seconds=_seconds(given.get("readTimeout", "")),
    )


def hosts_in(statements: Sequence[str]) -> list[str]:
    """Return the hosts from which an account may log in: those that follow `{{name}}@` in statements."""
    found = (each["host"] for statement in expanded(statements) for each in _HOST_OF_NAME.finditer(statement))
    return list(dict.fromkeys(found))[:HOSTS_MAX]


def _split(text: str) -> tuple[str, re.Match[str], str]:
    """Return the three parts of `ACCOUNT@SERVER/PATH`."""
    # A password may contain any character, and a parameter a slash, as in loc=Europe/Berlin.
    # So the path begins after the server's last parenthesis, or at the last slash if the server has none.
    slash = text.rfind(")/") + len(")") if ")/" in text else text.rfind("/")
    account, _, server = text[:slash].rpartition("@")
    found = _SERVER.fullmatch(server)
    if slash < 0 or found is None:
        raise InvalidRequest(FORM)
    return account, found, text[slash + 1 :]


def _parameters(query: str) -> dict[str, str]:
    pairs = [pair.split("=", 1) for pair in query.split("&") if "=" in pair]
    if len({value for name, value in pairs if name == "tls"}) > 1:
        raise InvalidRequest("connection_url has several values of tls")
    return {name: unquote_plus(value) for name, value in pairs}


def _seconds(duration: str) -> float | None:
    try:
        duration_ns = parse_duration_ns(duration)
    except ValueError:  # Stored addresses may have any value.
        return None
    return duration_ns / NANOSECONDS if duration_ns > 0 else None


def _server(net: str, text: str) -> dict[str, Any]:
    if net == "unix":
        return {"unix_socket": text or "/tmp/mysql.sock"}  # noqa: S108  # the driver's default
    found = _HOST.fullmatch(text)
    if found is None:  # an IPv6 address without brackets
        host = text
        port = ""
    else:
        host = found["ipv6"] or found["name"] or "127.0.0.1"
        port = found["ipv6_port"] or found["port"] or ""
    if "," in text:
        raise InvalidRequest("connection_url can name only one host for MySQL")
    if port and not (re.fullmatch("[0-9]{1,5}", port) and 0 < int(port) < 65_536):
        raise InvalidRequest("connection_url has an invalid port")
    return {"host": host, "port": int(port or PORT)}


def _tls(given: dict[str, str], details: dict[str, Any]) -> tuple[Tls | None, bool]:
    """Return how to secure the connection (None: no TLS), and whether clear text is acceptable."""
    # TLS has two sources: `given` are the parameters in the address, and `details` the other fields of the connection.
    # Below, "fields" tells whether `tls_ca`, `tls_certificate_key` or `tls_server_name` is set.
    #
    #     parameter `tls`       fields   TLS
    #     missing               no       none; with `tls_skip_verify`, used if the server offers it
    #     0 or false            no       none
    #     missing, 0 or false   yes      mandatory
    #     preferred             either   used if the server offers it
    #     any other value       either   mandatory
    #
    # `allowFallbackToPlaintext` turns "mandatory" into "used if the server offers it".
    mode = given.get("tls", "").lower()
    authorities = certificates_of(details, "tls_ca")
    certificate = certificates_of(details, "tls_certificate_key")
    server_name = details.get("tls_server_name") or None
    skips_verification = bool(details.get("tls_skip_verify"))
    is_requested = bool(authorities or certificate or server_name) or mode not in {"", "0", "false"}
    # `tls_skip_verify` alone requests no TLS, but uses it if the server offers it.
    is_optional = not is_requested and skips_verification and not mode
    if not (is_requested or is_optional):
        return None, True
    # Whether the server's certificate is verified. The fields override the parameter.
    if skips_verification:
        checks = False
    elif authorities or server_name:
        checks = True
    else:
        checks = mode not in {"skip-verify", "preferred"}
    tls = Tls(
        checks_chain=checks,
        checks_name=checks,
        authorities=authorities if checks else None,
        certificate=certificate,
        key=key_of(details, "tls_certificate_key"),
        server_name=server_name,
        version_min=ssl.TLSVersion.TLSv1_2,
        version_max=ssl.TLSVersion.MAXIMUM_SUPPORTED,
    )
    allows_fallback = mode == "preferred" or given.get("allowFallbackToPlaintext", "").lower() in _TRUE
    return tls, is_optional or allows_fallback


def _variables(given: dict[str, str], *, is_new: bool) -> dict[str, str]:
    variables = {name: value for name, value in given.items() if name not in _OF_DRIVER}
    for name, value in variables.items():
        # An unknown parameter about encryption, such as `sslmode=require`, would not have the effect that its author expects.
        # It is tolerated only in a stored address, and only if it turns something off. `is_new` is set during a write.
        is_tolerated = not is_new and value.lower() in {"0", "false", "disable", "disabled"}
        if _SECURITY_PARAMETER.search(name) and not is_tolerated:
            raise InvalidRequest("connection_url has a parameter about encryption that is not supported; use tls=true")
        if is_new and not _VARIABLE.fullmatch(name):
            raise InvalidRequest("connection_url has a parameter that is neither the driver's nor a variable")
    return {name: value for name, value in variables.items() if _VARIABLE.fullmatch(name)}
