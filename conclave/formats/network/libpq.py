"""The `connection_url` of PostgreSQL, as Vault's driver pgx reads it: a URL, or keywords with values.

    postgresql://vault:secret@db1:5432,db2:5433/shop?sslmode=verify-full
    host=db1,db2 port=5432,5433 user=vault password=secret dbname=shop

Conclave connects with another driver, asyncpg, so it reads the text itself. A caller takes three steps: `parse` returns the
written parameters, `with_defaults` adds those of the node's environment and files, and `address` says how to connect.

* Parameters of drivers are applied or dropped here; only the others are sent to the server.
* A parameter that requires a protection which asyncpg lacks is rejected.
* Messages never quote the address, because any part of a malformed one may be a password.

Source: the chapter "Database Connection Control Functions" of PostgreSQL's manual, and the documentation of pgconn.
"""

import configparser
import contextlib
import os
import re
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, unquote

from msgspec import Struct

from conclave.formats.client_tls import Tls
from conclave.formats.network.loopback import are_local

HOSTS_MAX: Final = 32
PORT: Final = "5432"
# The values of `sslmode`, from the weakest to the strictest.
_MODES: Final = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")
_TLS_ATTEMPTS: Final = {"disable": (False,), "allow": (False, True), "prefer": (True, False)}
"""`Address.uses_tls` for the modes that permit clear text. The other modes make one attempt, with TLS."""
# The supported values of some parameters. For example, `channel_binding=require` is missing, and so is rejected.
_CHOICES: Final = {
    "sslmode": _MODES,
    "sslnegotiation": ("postgres", "direct"),
    "target_session_attrs": ("any", "read-write", "read-only", "primary", "standby", "prefer-standby"),
    "default_query_exec_mode": ("cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol"),
    "ssl_min_protocol_version": ("TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"),
    "ssl_max_protocol_version": ("TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"),
    "channel_binding": ("disable", "prefer"),
    "gssencmode": ("disable", "prefer"),
    "min_protocol_version": ("3.0",),
}
# The parameters that make the driver read a file of the node.
OF_FILES: Final = frozenset({"passfile", "service", "servicefile", "sslcert", "sslcrl", "sslkey", "sslrootcert"})
# The parameters that our driver, asyncpg, knows. They become `Address.parameters`.
_OF_ASYNCPG: Final = frozenset(
    {
        *(
            "host",
            "port",
            "dbname",
            "user",
            "password",
            "connect_timeout",
            "target_session_attrs",
            "krbsrvname",
            "gsslib",
        ),
        *("sslmode", "sslnegotiation", "sslpassword", "ssl_min_protocol_version", "ssl_max_protocol_version"),
        *(OF_FILES - {"servicefile"}),
    }
)
# The parameters that only other drivers know. They must not be sent to the server as settings.
OF_OTHER_DRIVERS: Final = frozenset(
    {
        *("default_query_exec_mode", "statement_cache_capacity", "description_cache_capacity", "statement_cache_mode"),
        *("prefer_simple_protocol", "min_read_buffer_size", "binary_parameters", "fallback_application_name"),
        *("channel_binding", "gssencmode", "krbspn", "sslsni", "servicefile"),
        *("min_protocol_version", "max_protocol_version"),
        *("keepalives", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout"),
    }
)
# The environment variable with the default of each parameter, such as PGSSLMODE for `sslmode`.
VARIABLES: Final = {
    "dbname": "PGDATABASE",
    "servicefile": "PGSERVICEFILE",
    **{
        name: "PG" + name.replace("_", "").upper()
        for name in _OF_ASYNCPG - {"dbname", "connect_timeout", "sslpassword"}
    },
}
# The file in `~/.postgresql` that is the default of each parameter.
_USUAL_FILES: Final = {
    "sslrootcert": "root.crt",
    "sslcrl": "root.crl",
    "sslcert": "postgresql.crt",
    "sslkey": "postgresql.key",
}
_URL: Final = re.compile(
    r"""
    postgres (?:ql)? ://
    (?P<authority> [^/?#]*+ )           # vault:secret@db1:5432,db2:5433
    (?P<path> [^?#]*+ )                 # /shop
    (?: \? (?P<query> [^#]*+ ) )?       # ?sslmode=require
    """,
    re.VERBOSE | re.IGNORECASE,
)
_HOST: Final = re.compile(
    r"""
    (?: \[ (?P<ipv6> [^\]]*+ ) \] | (?P<name> [^:]*+ ) )
    (?: : (?P<port> .* ) )?
    """,
    re.VERBOSE,
)
_CUT_PASSWORD: Final = re.compile(
    r"""
    [^@:\[]*+ :                     # a user
    (?! [0-9]++ (?: , | $ ) )       # not a host with its port
    [^@]*+                          # the start of the password
    """,
    re.VERBOSE,
)
"""What is left of a URL's authority if its password has a slash, a question mark or a hash."""
_PAIR: Final = re.compile(
    r"""
    \s*+ (?P<name> [\w.]++ ) \s*+ = \s*+
    (?: ' (?P<quoted> (?: [^'\\] | \\. )* ) '           # password='a secret'
      | (?!') (?P<unquoted> (?: [^\s\\] | \\. )* )      # user=vault
    )
    """,
    re.VERBOSE | re.DOTALL,
)


class AddressError(Exception):
    """An address is malformed, or requests an unsupported feature."""


class Address(Struct, frozen=True):
    """How to connect.

    Attributes:
        hosts: with their ports, in the order in which they are tried. A host of None stands for the local defaults.
        tls: None for clear text.
        uses_tls: the attempts for each host: with TLS or without.
        parameters: those of the driver.
        server_settings: the other parameters.
        connect_seconds: the limit for each host; 0: none.
    """

    hosts: list[tuple[str | None, int]]
    tls: Tls | None
    uses_tls: tuple[bool, ...]
    parameters: dict[str, str]
    server_settings: dict[str, str]
    connect_seconds: int

    def __repr__(self) -> str:
        return f"Address({self.hosts!r})"


def is_url(text: str) -> bool:
    """Tell a URL from keywords."""
    return _URL.match(text) is not None


def parse(text: str, *, has_templates: bool = False) -> dict[str, str]:
    """Return the parameters that have a value. With `has_templates`, messages recommend `{{password}}`.

    Raises:
        AddressError: the text is malformed.
    """
    url = _URL.match(text)
    if url is not None:
        _check_password_is_whole(text, url, has_templates=has_templates)
        pairs = _of_url(url["authority"], url["path"], url["query"] or "")
    elif has_templates:
        pairs = _of_keywords(text, "{{username}}", "{{password}}")
    else:
        pairs = _of_keywords(text, "USER", "PASSWORD")
    return {"dbname" if name == "database" else name: value for name, value in pairs.items() if value}


def _check_password_is_whole(text: str, url: re.Match[str], *, has_templates: bool) -> None:
    """Reject a URL such as `postgres://me:se/cret@db`, whose authority ends within the password, before the "@"."""
    authority = url["authority"]
    after_authority = text[url.end("authority") :]
    if "@" in after_authority and _CUT_PASSWORD.fullmatch(authority):
        advice = "; or write {{password}} in its place" if has_templates else ""
        raise AddressError(f"the password in connection_url must be percent-encoded{advice}")


def _of_url(authority: str, path: str, query: str) -> dict[str, str]:
    account, _, hosts = authority.rpartition("@")
    user, _, password = account.partition(":")
    names = []
    ports = []
    for host in hosts.split(","):
        found = _HOST.fullmatch(host)
        if found is None:
            raise AddressError("connection_url has a malformed host")
        ipv6, name, port = found.groups("")
        names.append(unquote(ipv6 or name))
        ports.append(port)
    pairs = parse_qsl(query)
    modes = {value for name, value in pairs if name == "sslmode"}
    if len(modes) > 1:
        raise AddressError("connection_url has several values of sslmode")
    return {
        "user": unquote(user),
        "password": unquote(password),
        "host": ",".join(names),
        "port": ",".join(ports),
        "dbname": unquote(path.lstrip("/")),
        **dict(pairs),
    }


def _of_keywords(text: str, user: str, password: str) -> dict[str, str]:
    """Parse keywords with values. `user` and `password` are only the placeholders for the error message."""
    pairs = {}
    at = 0
    while at < len(text):
        found = _PAIR.match(text, at)
        if found is None:
            raise AddressError(
                f"connection_url must have the form postgresql://{user}:{password}@HOST:PORT/DATABASE, or "
                f"host=HOST user={user} …"
            )
        name, quoted, unquoted = found.groups("")
        pairs[name] = re.sub(r"\\(.)", r"\1", quoted or unquoted, flags=re.DOTALL)
        at = found.end()
    return pairs


def with_defaults(written: dict[str, str], variables: Mapping[str, str] = VARIABLES) -> dict[str, str]:
    """Return the written parameters, with the node's defaults for the missing ones.

    Later sources override earlier ones: the files in `~/.postgresql`, the environment, the service file, and `written`. If
    the service file has the section that `service` names, `service` is "" in the result; otherwise it keeps its value.
    """
    home = Path(os.path.expanduser("~"))  # noqa: PTH111  # Path.home raises for a user without one
    files = {name: str(home / ".postgresql" / file) for name, file in _USUAL_FILES.items()}
    defaults = {name: file for name, file in files.items() if os.access(file, os.R_OK)}
    defaults |= {name: os.environ[variable] for name, variable in variables.items() if os.environ.get(variable)}
    given = defaults | written
    if "service" in given:
        services = configparser.ConfigParser(interpolation=None)
        with contextlib.suppress(KeyError, ValueError, configparser.Error):  # no such section, or a malformed file
            services.read(given.get("servicefile", home / ".pg_service.conf"))
            return defaults | dict(services[given["service"]]) | written | {"service": ""}
    return given


def address(given: Mapping[str, str], least_mode: str = "disable") -> Address:
    """Return how to connect.

    Args:
        given: the parameters, from `parse` or `with_defaults`.
        least_mode: the weakest `sslmode` that the caller's other settings allow, such as "verify-ca" if they have a CA. A
            weaker one is raised to it, except for an explicit `sslmode=disable`.

    Raises:
        AddressError: a value is malformed, or requests an unsupported feature.
    """
    _check_choices(given)
    timeout = given.get("connect_timeout", "0")
    if not re.fullmatch("[0-9]{1,9}", timeout):
        raise AddressError("in connection_url, connect_timeout must be a number of seconds")
    mode = "disable" if given.get("sslmode") == "disable" else required_mode(given, least_mode)
    return Address(
        hosts=_hosts(given),
        tls=None if mode == "disable" else _tls(given, mode),
        uses_tls=_TLS_ATTEMPTS.get(mode, (True,)),
        parameters={name: value for name, value in given.items() if name in _OF_ASYNCPG},
        server_settings={name: value for name, value in given.items() if _is_server_setting(name)},
        connect_seconds=int(timeout),
    )


def _check_choices(given: Mapping[str, str]) -> None:
    for name, choices in _CHOICES.items():
        if name in given and given[name] not in choices:
            raise AddressError(
                f"in connection_url, this server supports only these values of {name}: {', '.join(choices)}"
            )


def _is_server_setting(name: str) -> bool:
    return name not in _OF_ASYNCPG and name not in OF_OTHER_DRIVERS


def is_exposed(address: Address) -> bool:
    """Tell whether another host can get the password without proving its name."""
    is_verified = address.tls is not None and address.tls.checks_name
    return not (is_verified or are_local(host for host, _ in address.hosts))


def required_mode(given: Mapping[str, str], least_mode: str = "disable") -> str:
    """Return the strictest of `sslmode`, `least_mode`, and the modes that other parameters imply.

    `address` must have accepted the parameters.
    """
    mode = given.get("sslmode", "prefer")
    requested = [mode, least_mode]
    if given.get("sslnegotiation") == "direct":
        requested.append("require")
    if "sslrootcert" in given and _MODES.index(mode) >= _MODES.index("require"):
        requested.append("verify-ca")
    if given.get("sslrootcert") == "system":
        requested.append("verify-full")
    return max(requested, key=_MODES.index)


def _hosts(given: Mapping[str, str]) -> list[tuple[str | None, int]]:
    hosts = given.get("host", "").split(",")
    ports = [port or PORT for port in given.get("port", "").split(",")]
    if len(hosts) > HOSTS_MAX:
        raise AddressError(f"connection_url has more than {HOSTS_MAX} hosts")
    if not all(map(_is_port, ports)):
        raise AddressError("connection_url has an invalid port")
    found: list[tuple[str | None, int]] = []
    for position, host in enumerate(hosts):
        has_own_port = position < len(ports)
        port = ports[position] if has_own_port else ports[0]
        found.append((host or None, int(port)))
    return found


def _is_port(text: str) -> bool:
    return re.fullmatch("[0-9]{1,5}", text) is not None and 0 < int(text) < 65_536


def _tls(given: Mapping[str, str], mode: str) -> Tls:
    # "system" names no file: `sslrootcert=system` stands for the system's CAs.
    files = {name: Path(given[name]) for name in _USUAL_FILES if name in given and given[name] != "system"}
    # `sslsni=0` keeps the host's name out of the handshake, but "verify-full" needs that name for its check.
    omits_name = given.get("sslsni") == "0" and mode != "verify-full"
    return Tls(
        checks_chain=mode.startswith("verify"),
        checks_name=mode == "verify-full",
        authorities=files.get("sslrootcert"),
        revocation_list=files.get("sslcrl"),
        certificate=files.get("sslcert"),
        key=files.get("sslkey"),
        key_password=given.get("sslpassword", ""),
        server_name="" if omits_name else None,  # None sends the host's name.
        version_min=_version(given.get("ssl_min_protocol_version", "TLSv1.2")),
        version_max=_version(given.get("ssl_max_protocol_version", "TLSv1.3")),
        protocols=("postgresql",),
    )


def _version(name: str) -> ssl.TLSVersion:
    return ssl.TLSVersion[name.replace(".", "_")]
