"""The `connection_url` and the other fields of a MongoDB connection, as arguments of pymongo. Pure.

    mongodb://{{username}}:{{password}}@db1:27017,db2:27017/admin?replicaSet=shop&tls=true

The *address* is that URL, and the *fields* are the connection's other settings, such as `username` and `tls_ca`.

The driver, pymongo, gets only hosts, a database and the options in `_OPTIONS`. So an address cannot make it use the node's
cloud identity or Kerberos tickets. In a namespace (`is_confined`), it cannot use the node's files and sockets either. No
message quotes the address: it may have a password. With `Settings.defaults_to_tls`, an address without the option `tls` gets
TLS, unless all its hosts are local.

Below, `given` has all options of the address, in lower case and with `_ALIASES` resolved. `options` are those for the driver:
the permitted part of `given`, with the fields and the defaults applied.

Source: MongoDB's "Connection String Options"; Vault's page "MongoDB database plugin HTTP API".
"""

import re
from collections.abc import Callable
from typing import Any, Final
from urllib.parse import unquote

import msgspec
from msgspec import Struct

from conclave.sdk import InvalidRequest
from conclave.sdk.connectors.default_tls import host_in
from conclave.sdk.databases import Settings
from conclave.sdk.databases.pool import limits
from conclave.sdk.databases.statements import expanded
from conclave.sdk.databases.tls import certificates_of, key_of
from conclave.sdk.formats import are_local, clean_value

DEFAULT_DATABASE: Final = "admin"
VERIFY_MILLISECONDS: Final = 4_000
"""The default wait for a primary when a connection is written, so that a wrong address fails quickly."""
TIMEOUT_MILLISECONDS_MAX: Final = 86_400_000
"""The driver rejects huge values."""
DEFAULT_PORT: Final = 27017
SOCKET_SUFFIX: Final = ".sock"
"""The driver takes a host with this end for a Unix socket."""
DATABASE_NAME: Final = re.compile(r'\$external|[^/\\. "$\0]{1,63}')

_URL: Final = re.compile(
    r"""
    (?P<scheme> mongodb (?:\+srv)? ) ://
    (?: (?P<login> [^/?]* ) @ )?        # up to the last @ before the path
    (?P<hosts> [^/?@]++ )               # with commas between them; see _HOST
    (?: / (?P<database> [^?]*+ ) )?
    (?: \? (?P<query> .* ) )?
    """,
    re.VERBOSE,
)
_HOST: Final = re.compile(
    r"""
    (?: [\w.-]++ | \[ [0-9a-fA-F:.]++ \] ) (?: : [0-9]{1,5} )?  # db1, db1:27017 or [::1]:27017
    | [^,]* \.sock                                              # %2Ftmp%2Fmongodb.sock
    """,
    re.VERBOSE,
)
_SOCKET: Final = re.compile(r"\.sock(?:[:,]|\Z)", re.IGNORECASE)
"""Finds a Unix socket among the hosts, also one that a port follows."""
_PLACEHOLDER: Final = re.compile(r"\{\{(username|password)\}\}")
_X509: Final = "MONGODB-X509"
_MECHANISMS: Final = ("SCRAM-SHA-256", "SCRAM-SHA-1", "PLAIN", _X509)
_FILES: Final = frozenset({"tlscafile", "tlscertificatekeyfile", "tlscrlfile"})
# A client certificate and its key, in two files. The driver takes only one file with both, so `mongodb.py` joins them.
_FILE_PAIR: Final = ("tlscertificatefile", "tlsprivatekeyfile")
_KEY_PASSWORD: Final = "tlscertificatekeyfilepassword"  # noqa: S105  # an option
_INSECURE: Final = frozenset({"tlsinsecure", "tlsallowinvalidcertificates", "tlsallowinvalidhostnames"})
_OPTIONS: Final = frozenset(
    {"appname", "authmechanism", "authsource", "directconnection", "loadbalanced", "replicaset", "srvmaxhosts"}
    | {"srvservicename", "tls", _KEY_PASSWORD, *_FILES, *_INSECURE}
)
_ALIASES: Final = {
    "ssl": "tls",
    "sslinsecure": "tlsinsecure",
    "sslcertificateauthorityfile": "tlscafile",
    "sslclientcertificatekeyfile": "tlscertificatekeyfile",
    "sslclientcertificatekeypassword": _KEY_PASSWORD,
}
TLS_CHOICES: Final = frozenset({"tls", "ssl", "sslinsecure", *_INSECURE})
"""The options that can turn TLS or its checks off."""
_TIMEOUTS: Final = {
    "connect_timeout": ("connecttimeoutms", 60_000),
    "server_selection_timeout": ("serverselectiontimeoutms", 30_000),
    "socket_timeout": ("sockettimeoutms", 60_000),
}
"""The option of each field, and Vault's default."""


class Login(Struct, frozen=True):
    """A name and a password for the driver; None for none. Its `repr` hides both, as that of `Address` does."""

    username: str | None = None
    password: str | None = None

    def __repr__(self) -> str:
        return "Login()"


class Address(Struct, frozen=True):
    """How a deployment is reached.

    Attributes:
        url: without a login and options.
        database: has the accounts of static roles.
        options: of the driver, in lower case.
        pem_options: the PEM text from the fields, by the option for it. The driver reads only files, so the caller must put
            each text into a file, and pass the path as that option.
        logins: to try in order, each with the stored password that it comes from.
        certificate_files: the paths of a client certificate and of its key, if they are apart.
        is_exposed: whether the password goes to another machine without TLS, or with an unchecked certificate or host name.
    """

    url: str
    database: str
    options: dict[str, Any]
    pem_options: dict[str, str]
    logins: dict[Login, str]
    write_concern: dict[str, Any]
    certificate_files: list[str]
    is_exposed: bool

    def __repr__(self) -> str:
        return "Address()"

    @property
    def login_database(self) -> str:
        """The database that has the engine's own account."""
        return str(self.options.get("authsource") or self.database)


class _WriteConcern(Struct):
    w: int = 0
    wmode: str = ""
    wtimeout: int = 0
    fsync: bool = False
    j: bool = False


def address_of(settings: Settings) -> Address:
    """Return what the settings of a connection mean.

    Raises:
        InvalidRequest: one of them is missing or cannot be used.
    """
    details = settings.details
    url = _parsed(clean_value(str(details.get("connection_url") or "")), is_confined=settings.is_confined)
    given = _parameters(url["query"] or "")
    pem_options = _pem_options(details)
    is_local = _are_local(url["hosts"])
    options = _options(settings, given, has_pem=bool(pem_options), is_local=is_local)
    has_tls = _has_tls(url["scheme"], options)
    is_verified = has_tls and not _skips_checks(options)
    _check_foreign_options(given, has_tls=has_tls)
    database = unquote(url["database"] or "") or DEFAULT_DATABASE
    logins = _logins(url["login"] or "", settings)
    first_login = next(iter(logins))
    has_certificate = "tlscertificatekeyfile" in pem_options
    # The first case that applies decides how the driver logs in:
    #   the account of a static role                          with its password, at `database`
    #   the field `tls_certificate_key`, no password login    with that certificate (X.509)
    #   any other                                             as the address says, which may also be X.509
    if settings.is_static:
        options |= {"authmechanism": "DEFAULT", "authsource": database}
    elif has_certificate and not _uses_password(first_login, options):
        options |= {"authmechanism": _X509, "authsource": "$external"}
    if options.get("authmechanism") == _X509:  # The certificate proves the name, so the login has no password.
        logins = {Login(settings.username or first_login.username): settings.passwords[0]}
    return Address(
        url=f"{url['scheme']}://{url['hosts']}/{url['database'] or ''}",
        database=database,
        options=options,
        pem_options=pem_options,
        logins=logins,
        write_concern=_write_concern(str(details.get("write_concern") or ""), given),
        certificate_files=[] if has_certificate else _certificate_files(given),
        is_exposed=not (is_verified or is_local),
    )


def _options(settings: Settings, given: dict[str, str], *, has_pem: bool, is_local: bool) -> dict[str, Any]:
    """Return the driver's options from the address, the fields and the defaults."""
    options = _driver_options(given, is_confined=settings.is_confined) | _timeouts(settings, given)
    options["maxpoolsize"] = limits(settings.details).max_open
    if has_pem:  # as in Vault, the fields override the address
        options = {name: value for name, value in options.items() if name not in _INSECURE} | {"tls": "true"}
    if settings.defaults_to_tls and not is_local:
        options.setdefault("tls", "true")
    return options


def _are_local(hosts: str) -> bool:
    return are_local(host_in(f"//{host}") for host in hosts.split(",") if not host.endswith(SOCKET_SUFFIX))


def _has_tls(scheme: str, options: dict[str, Any]) -> bool:
    if "tls" in options:
        return str(options["tls"]).lower() == "true"
    return scheme == "mongodb+srv"  # This scheme implies TLS.


def _skips_checks(options: dict[str, Any]) -> bool:
    return any(str(options.get(name, "false")).lower() != "false" for name in _INSECURE)


def _certificate_files(given: dict[str, str]) -> list[str]:
    return [given[name] for name in _FILE_PAIR if name in given]


def _uses_password(login: Login, options: dict[str, Any]) -> bool:
    """Tell whether the login is by password, so that a client certificate only serves TLS."""
    if not (login.username and login.password):
        return False
    if mechanism := options.get("authmechanism"):
        return bool(mechanism != _X509)
    # A name with "=", such as "CN=app", is the subject of a certificate. "$external" is the database of such accounts.
    return "=" not in login.username and options.get("authsource") != "$external"


def folded_json(text: str) -> Any:
    """Return JSON with its keys in lower case and without nulls, because Vault reads keys in any case.

    Raises:
        ValueError: it is not JSON.
    """

    def folded(value: Any) -> Any:
        if isinstance(value, dict):
            return {name.lower(): folded(each) for name, each in value.items() if each is not None}
        return [folded(each) for each in value] if isinstance(value, list) else value

    try:
        return folded(msgspec.json.decode(text))
    except RecursionError:
        raise ValueError("JSON is nested too deeply") from None


def endpoint_of(host: str) -> tuple[str | None, int]:
    """Return the name and the port of one host of a valid address; see `Plugin.endpoints`."""
    if host.endswith(SOCKET_SUFFIX):
        return None, 0
    _, _, after_brackets = host.rpartition("]")  # An IPv6 address has colons of its own.
    _, _, port = after_brackets.partition(":")
    return host_in(f"//{host}"), int(port or DEFAULT_PORT)


def _parsed(text: str, *, is_confined: bool) -> re.Match[str]:
    if not text:
        raise InvalidRequest("connection_url cannot be empty")
    if not text.startswith(("mongodb://", "mongodb+srv://")):
        raise InvalidRequest('connection_url is invalid: scheme must be "mongodb" or "mongodb+srv"')
    url = _URL.fullmatch(text)
    if url is None or not all(map(_HOST.fullmatch, url["hosts"].split(","))):
        raise InvalidRequest(
            "connection_url has an invalid host or port; percent-encode special characters in a password"
        )
    if url["database"] and not DATABASE_NAME.fullmatch(unquote(url["database"])):
        raise InvalidRequest("connection_url has an invalid name of a database")
    if is_confined and _SOCKET.search(url["hosts"]):
        raise InvalidRequest("in a namespace, connection_url cannot name a Unix socket")
    return url


def _parameters(query: str) -> dict[str, str]:
    found: dict[str, str] = {}
    for pair in filter(None, re.split("[&;]", query)):
        name, equals, value = map(unquote, pair.partition("="))
        name = _ALIASES.get(name.lower(), name.lower())
        if not equals:
            raise InvalidRequest("the options in connection_url must be name=value pairs")
        if name in _OPTIONS and found.get(name, value) != value:
            raise InvalidRequest(f"connection_url has several values of {name}")
        found[name] = value
    return found


def _driver_options(given: dict[str, str], *, is_confined: bool) -> dict[str, Any]:
    """Return the options of the address that the driver gets."""
    names_files = not given.keys().isdisjoint({*_FILES, *_FILE_PAIR})
    if is_confined and names_files:
        raise InvalidRequest("in a namespace, connection_url cannot name files; use tls_ca and tls_certificate_key")
    if "authmechanism" in given and given["authmechanism"].upper() not in _MECHANISMS:
        raise InvalidRequest(f"authMechanism must be one of {', '.join(_MECHANISMS)}")
    options = {name: value for name, value in given.items() if name in _OPTIONS}
    if len(given.keys() & _FILE_PAIR) == 1:
        raise InvalidRequest("connection_url needs both tlsCertificateFile and tlsPrivateKeyFile")
    if names_files:
        options.setdefault("tls", "true")
    if given.get("connect", "").lower() == "direct":
        options.setdefault("directconnection", "true")
    if "authmechanism" in given:
        options["authmechanism"] = given["authmechanism"].upper()
    return options


def _check_foreign_options(given: dict[str, str], *, has_tls: bool) -> None:
    """Reject an option that the driver does not get, if dropping it in silence could remove a protection.

    For example, `sslmode=require` is not in `_OPTIONS`. It is harmless if the connection has TLS anyway, and rejected if not.
    """
    others = given.keys() - _OPTIONS - {"tlsdisableocspendpointcheck"}
    names = sorted(name for name in others if name.startswith(("tls", "ssl", "auth")))
    for name in names:
        if name == "authmechanismproperties":
            raise InvalidRequest(f"connection_url cannot have the option {name}")
        is_turned_off = given[name].lower() in {"0", "false", "disable", "disabled"}
        may_request_tls = not name.startswith("auth") and not is_turned_off
        if may_request_tls and not has_tls:
            raise InvalidRequest(f"connection_url cannot have the option {name[:64]} without tls=true")


def _timeouts(settings: Settings, given: dict[str, str]) -> dict[str, int]:
    """Return each timeout from its field, or else from the address, or else its default; 0 counts as not set."""
    found = {}
    for field, (option, default) in _TIMEOUTS.items():
        nanoseconds = _count(settings.details.get(field), f"{field} must be >= 0, and a number of nanoseconds")
        milliseconds = -(-nanoseconds // 10**6)  # rounded up
        if not milliseconds:
            milliseconds = _count(given.get(option), f"{option} must be a number")
        if not milliseconds:
            # `is_new` means that a request is writing this connection.
            is_verifying = settings.is_new and field == "server_selection_timeout"
            milliseconds = VERIFY_MILLISECONDS if is_verifying else default
        found[option] = min(milliseconds, TIMEOUT_MILLISECONDS_MAX)
    return found


def _count(value: object, complaint: str) -> int:
    if not re.fullmatch("[0-9]{1,19}", text := str(value or 0)):
        raise InvalidRequest(complaint)
    return int(text)


def _pem_options(details: dict[str, Any]) -> dict[str, str]:
    client_certificates = certificates_of(details, "tls_certificate_key")
    authorities = certificates_of(details, "tls_ca")
    options = {}
    if authorities:
        options["tlscafile"] = authorities
    if client_certificates:
        key = key_of(details, "tls_certificate_key")
        options["tlscertificatekeyfile"] = f"{client_certificates}{key}"
    return options


def _logins(login: str, settings: Settings) -> dict[Login, str]:
    """Return the logins that the address may mean.

    `login` is the address's "name:password", usually with placeholders. Vault puts the fields into it unescaped, so Vault's
    operators percent-encode them. The password "p%40ss" may thus mean itself or "p@ss". Both readings are tried: `str` takes
    a field as it is, and `unquote` decodes it.
    """
    found: dict[Login, str] = {}
    readings: tuple[Callable[[str], str], ...]
    if settings.is_static:  # The account of a static role replaces the login of the address.
        login = "{{username}}:{{password}}"
        readings = (str,)
    elif settings.details.get("disable_escaping"):
        readings = (unquote,)
    else:
        readings = (str, unquote)
    for read in readings:
        # There are two passwords while either may be the valid one, as during a rotation.
        for password in settings.passwords:
            values = {"username": read(settings.username), "password": read(password)}
            name, _, secret = login.partition(":")
            found.setdefault(Login(_filled(name, values) or None, _filled(secret, values) or None), password)
    return found


def _filled(text: str, values: dict[str, str]) -> str:
    parts = _PLACEHOLDER.split(text)  # Literal text is at even places, and the names of placeholders at odd ones.
    return "".join(values[part] if place % 2 else unquote(part) for place, part in enumerate(parts))


def _write_concern(field: str, given: dict[str, str]) -> dict[str, Any]:
    """Return the write concern of the field, or else of the address; empty if neither has one."""
    texts = expanded([field])  # This decodes Base64, and is empty for a blank field.
    concern = _concern_of_field(texts[0]) if texts else _concern_of_address(given)
    if not (0 <= concern.w < 2**31 and 0 <= concern.wtimeout < 2**31):
        raise InvalidRequest("w and wtimeout of the write concern must be between 0 and 2147483647")
    arguments: dict[str, Any] = {}
    if concern.w:
        arguments["w"] = concern.w
    elif concern.wmode:
        arguments["w"] = concern.wmode
    elif texts:  # Only the field has this default.
        arguments["w"] = "majority"
    if concern.wtimeout:
        arguments["wtimeout"] = concern.wtimeout
    if concern.j or concern.fsync:
        arguments["j"] = True
    return arguments


def _concern_of_field(text: str) -> _WriteConcern:
    try:
        return msgspec.convert(folded_json(text), _WriteConcern)
    except ValueError as error:
        raise InvalidRequest(f"error unmarshalling write_concern: {error}") from None


def _concern_of_address(given: dict[str, str]) -> _WriteConcern:
    wtimeout = _count(given.get("wtimeoutms"), "wtimeoutMS must be a number")
    is_journaled = given.get("journal") == "true"
    members = given.get("w", "")  # a number of members, or a mode such as "majority"
    if re.fullmatch("[0-9]{1,9}", members):
        return _WriteConcern(w=int(members), wtimeout=wtimeout, j=is_journaled)
    return _WriteConcern(wmode=members, wtimeout=wtimeout, j=is_journaled)
