"""A client of LDAP directories for engines. The ldap auth method shares its settings, TLS and escaping.

    def find() -> str:
        with connected(settings) as directory:
            return directory.find_one("ou=people,dc=example", "cn", "bob")

    dn = await ctx.call(find)

Its calls block, so they run in threads (`MountContext.call`). Rules it enforces:

* Everything within `connected` ends by the request's deadline, and nothing is sent after that.
* Addresses are tried in their order until one responds. The settings can have several passwords, as during a rotation. The
  first that the directory accepts counts.
* Certificates are checked, against the given authorities or the system's. If StartTLS fails, nothing is sent.
* Referrals are not followed: credentials would go to an address that nobody configured.
* Names are escaped where they become part of a DN (`dn_value`) or a filter (`filter_value`).
* Messages name address and cause, and never a password.

Source: RFC 4511 (the protocol), RFC 4513 (authentication), RFC 4514 (names) and RFC 4515 (filters).
"""

import importlib
import math
import re
import ssl
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, lru_cache
from typing import Any, Final, Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from conclave.extras import install_advice
from conclave.formats import client_tls
from conclave.formats.pem import authorities
from conclave.formats.text import clean_value
from conclave.sdk.connectors.deadlines import seconds_left
from conclave.sdk.connectors.default_tls import tls_advice
from conclave.sdk.connectors.failover import in_turn
from conclave.sdk.connectors.http_client import ConnectionLost, NotSent
from conclave.sdk.errors import InvalidRequest, Unavailable

CALL_SECONDS_MAX: Final = 8.0
"""The default limit for opening a connection."""
STARTTLS_ADVICE: Final = tls_advice("certificate", "starttls=false")
CONTEXTS_MAX: Final = 64
"""Limit of cached TLS contexts."""
ENTRIES_MAX: Final = 10_000
"""The most entries that a search returns."""
REASON_CHARACTERS_MAX: Final = 300

TLS_VERSIONS: Final = {
    "tls10": ssl.TLSVersion.TLSv1,
    "tls11": ssl.TLSVersion.TLSv1_1,
    "tls12": ssl.TLSVersion.TLSv1_2,
    "tls13": ssl.TLSVersion.TLSv1_3,
}
_URL: Final = re.compile(
    r"""
    (?P<server>
        ldaps?://
        (?: \[ [0-9a-fA-F:.]++ \] | [^\s/:?@\[\]]++ )  # an IPv6 address, or another host; no login
        (?: : (?P<port> [0-9]{1,5} ) )?
    )
    (?P<rest> [/?] .* )?  # such as "/dc=example"
    \Z
    """,
    re.IGNORECASE | re.VERBOSE,
)
_STARTS_TLS: Final = re.compile(
    r"""
    (?: \A | \? )  # An extension follows a "?", or a comma at which the address was split.
    !? (?:x-)?
    (?: starttls | 1\.3\.6\.1\.4\.1\.1466\.20037 )  # the name or the OID
    \Z
    """,
    re.IGNORECASE | re.VERBOSE,
)
"""The extension of an address with which other clients request TLS, as in "ldap://host/????!StartTLS"."""
_INVALID_CREDENTIALS: Final = 49
_BUSY: Final = 51
_UNAVAILABLE: Final = 52
"""A proxy also sends this if its own connection breaks, so the request may have had its effect."""
_WORDS: Final = re.compile(r"(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])")
"""The places between the words of a result's name, such as "invalidDNSyntax"."""
# ldap3 wraps the errors of sockets and of TLS in its own. These patterns find the cause in its messages.
_CUT: Final = re.compile("reset by peer|EOF occurred|session terminated")
_SYSTEM_ERROR: Final = re.compile(r"\[Errno -?\d+\] ([^'\"]+)")
_CERTIFICATE_ERROR: Final = re.compile(r"certificate verify failed: (.+?)(?: \(_ssl\.c:\d+\))?\Z", re.DOTALL)

Scope = Literal["base", "one", "subtree"]
# ldap3 uses older names of pyasn1, and its import would fail under `python -W error`.
warnings.filterwarnings("ignore", "(tagMap|typeMap) is deprecated", DeprecationWarning)


class DirectorySettings(Struct, frozen=True):
    """The connection settings of a directory.

    Attributes:
        urls: "ldap://host:389" or "ldaps://host:636", in the order in which they are tried.
        user: the bind DN, or in Active Directory also user@domain. Empty for an anonymous bind.
        passwords: of the user; the first that is valid counts.
        starts_tls: whether a connection by ldap:// is secured before anything else is sent.
        is_insecure: whether to accept any certificate.
        authorities_pem: the trusted CA certificates; empty: those of the system.
        certificate_pem: of this client, with its key; empty: none.
        tls_min_version: a key of `TLS_VERSIONS`.
        tls_max_version: a key of `TLS_VERSIONS`.
        connect_seconds: how long opening one address may take.
        request_seconds: how long the directory may take to respond.
        is_unsure: whether the first password may be wrong, so that parallel logins could lock the account.
    """

    urls: tuple[str, ...]
    user: str = ""
    passwords: tuple[str, ...] = ()
    starts_tls: bool = False
    is_insecure: bool = False
    authorities_pem: str = ""
    certificate_pem: str = ""
    tls_min_version: str = "tls12"
    tls_max_version: str = "tls13"
    connect_seconds: float = CALL_SECONDS_MAX
    request_seconds: float = math.inf
    # This module does not read it. With it, `providers/ldap/sessions.py` runs the logins one at a time.
    is_unsure: bool = False

    def __repr__(self) -> str:
        return f"DirectorySettings({self.urls!r})"


class DirectoryRejection(Exception):
    """The directory has rejected a request.

    Attributes:
        code: the result code (RFC 4511, appendix A); 0 if this client or its library has found the fault itself.
        is_login: whether the rejected request is the bind with the user and password of the settings.
    """

    def __init__(self, text: str, code: int, *, is_login: bool = False) -> None:
        super().__init__(text)
        self.code = code
        self.is_login = is_login


class DirectoryBusy(NotSent):
    """The directory is busy, or has dropped a connection before the login. Nothing has changed, and a retry may succeed."""


class Entry(NamedTuple):
    """An entry that was found."""

    dn: str
    attributes: dict[str, list[bytes]]


class ValueChange(Struct, frozen=True, array_like=True):
    """A change of one attribute. Engines store it: new fields come last, with defaults."""

    kind: Literal["add", "delete", "replace", "increment"]
    attribute: str
    values: list[bytes] = []


class EntryChange(Struct, frozen=True, array_like=True):
    """A change of one entry. Engines store it: new fields come last, with defaults.

    Attributes:
        kind: "rename" also moves an entry.
        dn: of the entry.
        changes: of its attributes; for "add" their initial values.
        new_name: the first part of its new DN. This and the following fields are only for "rename".
        keeps_old_name: whether the old name stays as a value.
        new_parent: where it is moved; empty: it stays below its parent.
    """

    kind: Literal["add", "delete", "modify", "rename"]
    dn: str
    changes: list[ValueChange] = []
    new_name: str = ""
    keeps_old_name: bool = False
    new_parent: str = ""


class Directory:
    """A connection, as long as `connected` lasts. Every method may raise `DirectoryRejection` and `Unavailable`.

    `connection` is a `Connection` of the library ldap3. Nothing is sent after `deadline`, a time of `time.monotonic`.
    """

    def __init__(self, connection: Any, url: str, settings: DirectorySettings, deadline: float) -> None:
        self._connection = connection
        self._url = url
        self._settings = settings
        self.deadline = deadline
        self.password = ""
        """The valid one of the settings' passwords."""

    def search(
        self, base: str, filter_text: str, *, scope: Scope = "subtree", attributes: Sequence[str] = ()
    ) -> list[Entry]:
        """Return the entries that a filter (RFC 4515) finds; without `attributes` their names only."""
        scopes: dict[Scope, str] = {"base": "BASE", "one": "LEVEL", "subtree": "SUBTREE"}
        wanted = list(attributes) or ["1.1"]  # RFC 4511, section 4.5.1.8: no attributes
        self._do(lambda it: it.search(base, filter_text, scopes[scope], attributes=wanted, size_limit=ENTRIES_MAX))
        return [
            Entry(found["dn"], {name: list(values) for name, values in found["raw_attributes"].items()})
            for found in self._connection.response or ()
            if found["type"] == "searchResEntry"
        ]

    def find_one(self, base: str, attribute: str, value: str) -> str:
        """Return the DN of the one entry below `base` whose attribute has this value."""
        found = self.search(base, f"({attribute}={filter_value(value)})")
        if len(found) != 1:
            raise DirectoryRejection(f"expected one matching entry, but received {len(found)}", code=0)
        return found[0].dn

    def change(self, change: EntryChange) -> None:
        """Add, change, rename or delete an entry."""
        match change.kind:
            case "add":
                values: dict[str, list[bytes]] = {}
                for each in change.changes:
                    values.setdefault(each.attribute, []).extend(each.values)
                self._do(lambda it: it.add(change.dn, attributes=values))
            case "delete":
                self._do(lambda it: it.delete(change.dn))
            case "modify":
                changes: dict[str, list[tuple[str, list[bytes]]]] = {}
                for each in change.changes:
                    changes.setdefault(each.attribute, []).append((f"MODIFY_{each.kind.upper()}", each.values))
                self._do(lambda it: it.modify(change.dn, changes))
            case "rename":
                drops_old_name = not change.keeps_old_name
                parent = change.new_parent or None
                self._do(lambda it: it.modify_dn(change.dn, change.new_name, drops_old_name, parent))

    def log_in(self) -> None:
        """Log in as the settings say; `connected` has done it."""
        user = self._settings.user
        passwords = self._settings.passwords
        if user and not any(passwords):
            raise DirectoryRejection(
                "unable to bind due to lack of configured password", _INVALID_CREDENTIALS, is_login=True
            )
        last_rejection: DirectoryRejection | None = None
        for password in filter(None, dict.fromkeys(passwords)):
            try:
                self._bind(user, password)
            except DirectoryRejection as rejection:
                last_rejection = rejection
                if rejection.code != _INVALID_CREDENTIALS:  # Another password would not help.
                    break
            else:
                self.password = password
                return
        # No password was accepted. Without a user, that is no error: the connection stays anonymous.
        if user:
            assert last_rejection is not None, "a user has a password, which was tried"
            raise DirectoryRejection(f"failed to bind as {user}: {last_rejection}", last_rejection.code, is_login=True)

    def _bind(self, user: str, password: str) -> None:
        self._connection.user = user
        self._connection.password = password
        self._connection.authentication = "SIMPLE"
        self._do(lambda it: it.bind(read_server_info=False))

    def _do(self, work: Callable[[Any], object]) -> None:
        """Call `work` with the library's connection to send one request, and check the result."""
        remaining_seconds = self.deadline - time.monotonic()
        if remaining_seconds <= 0:
            raise NotSent(f"the request has no time left to call {self._url}")
        self._connection.socket.settimeout(min(remaining_seconds, self._settings.request_seconds))
        errors = library().core.exceptions
        try:
            work(self._connection)
        except (errors.LDAPCommunicationError, errors.LDAPResponseTimeoutError) as error:
            kind = Unavailable if isinstance(error, TimeoutError) else ConnectionLost
            raise kind(self._hidden(f"{self._url}: {_cause(error)}")) from None
        except (errors.LDAPExceptionError, ValueError, TypeError) as error:
            raise DirectoryRejection(self._hidden(str(error)), code=0) from None
        self._check_result()

    def _check_result(self) -> None:
        """Raise unless the last request has succeeded."""
        result = self._connection.result
        code = int(result["result"])
        if not code:
            return
        title = _WORDS.sub(" ", result["description"])
        text = f'LDAP Result Code {code} "{title[:1].upper()}{title[1:]}": {result["message"] or ""}'
        if code == _BUSY:
            raise DirectoryBusy(self._hidden(f"{self._url}: {text}"))
        if code == _UNAVAILABLE:
            raise ConnectionLost(self._hidden(f"{self._url}: {text}"))
        raise DirectoryRejection(self._hidden(text), code)

    def _hidden(self, text: str) -> str:
        return hidden(text, self._settings.passwords)


@contextmanager
def connected(settings: DirectorySettings) -> Iterator[Directory]:
    """Connect and log in, and close the connection at the end.

    Raises:
        DirectoryRejection: the directory rejects the bind.
        NotSent: no address responds. It is a `DirectoryBusy` if one of them was busy, or has dropped the connection.
    """
    deadline = time.monotonic() + seconds_left()
    failures: dict[str, Unavailable] = {}
    # `in_turn` gives each address a share of the time. Of several addresses, those that used up their share come again last.
    for url, seconds in in_turn(settings.urls):
        with ExitStack() as stack:
            try:
                login_deadline = min(deadline, time.monotonic() + seconds)
                connection = _opened(url, settings, login_deadline)
                stack.callback(_close, connection)
                directory = Directory(connection, url, settings, login_deadline)
                directory.log_in()
            except Unavailable as error:
                failures[url] = error
                continue
            directory.deadline = deadline  # The login had only this address's share of the time.
            yield directory
            return
    is_temporary = any(isinstance(each, ConnectionLost | DirectoryBusy) for each in failures.values())
    reasons = "; ".join(map(str, failures.values()))[:REASON_CHARACTERS_MAX]
    if is_temporary:
        raise DirectoryBusy(reasons)
    raise NotSent(reasons)


def _close(connection: Any) -> None:
    with suppress(Exception):  # It may be broken, and nothing depends on it.
        connection.socket.settimeout(0)
        connection.unbind()
    if connection.socket is not None:
        connection.socket.close()


def _opened(url: str, settings: DirectorySettings, deadline: float) -> Any:
    ldap3 = library()
    seconds = min(settings.connect_seconds, deadline - time.monotonic())
    if seconds <= 0:
        raise Unavailable(f"{url}: there was no time left to try it")
    tls = ldap3.Tls()

    def wrap(connection: Any, do_handshake: bool = False) -> None:
        connection.socket.settimeout(seconds)
        connection.socket = tls_context(settings).wrap_socket(
            connection.socket, do_handshake_on_connect=do_handshake, server_hostname=connection.server.host
        )

    tls.wrap_socket = wrap  # the library's own takes neither our context nor the versions of TLS
    server = ldap3.Server(url, tls=tls, get_info=ldap3.NONE, connect_timeout=seconds)
    connection = ldap3.Connection(server, auto_referrals=False, check_names=False, return_empty_attributes=False)
    is_open = False
    try:
        connection.open(read_server_info=False)
        is_open = True
        connection.socket.settimeout(seconds)
        needs_starttls = settings.starts_tls and not server.ssl
        if needs_starttls and not connection.start_tls(read_server_info=False):
            raise ldap3.core.exceptions.LDAPStartTLSError("StartTLS failed")
    except (ldap3.core.exceptions.LDAPExceptionError, OSError) as error:
        if connection.socket is not None:  # the library leaves it open
            connection.socket.close()
        kind = ConnectionLost if _CUT.search(str(error)) else NotSent
        has_failed_at_starttls = is_open and not server.ssl
        advice = STARTTLS_ADVICE if has_failed_at_starttls else ""
        raise kind(f"{url}: {_cause(error)}{advice}") from None
    return connection


def check_tls(settings: DirectorySettings) -> None:
    """Check certificates and versions of TLS.

    Raises:
        InvalidRequest: they cannot be used.
    """
    tls_context(replace(settings, is_insecure=True))  # without the system's authorities, which take 50 ms to read


@lru_cache(maxsize=CONTEXTS_MAX)
def tls_context(settings: DirectorySettings) -> ssl.SSLContext:
    """Return the TLS context for connections."""
    for name in ("tls_min_version", "tls_max_version"):
        if getattr(settings, name) not in TLS_VERSIONS:
            raise InvalidRequest(f"invalid '{name}' in config: it must be one of {', '.join(TLS_VERSIONS)}")
    if settings.tls_max_version < settings.tls_min_version:
        raise InvalidRequest("'tls_max_version' must be greater than or equal to 'tls_min_version'")
    try:
        tls = client_tls.Tls(
            checks_chain=not settings.is_insecure,
            authorities=authorities(settings.authorities_pem) or None,
            certificate=settings.certificate_pem or None,
            version_min=TLS_VERSIONS[settings.tls_min_version],
            version_max=TLS_VERSIONS[settings.tls_max_version],
        )
        return client_tls.tls_context(tls)
    except client_tls.KeyPairError:
        raise InvalidRequest("failed to parse client X509 key pair: certificate and key must fit, as PEM") from None
    except ValueError:
        raise InvalidRequest("failed to parse server tls cert: PEM is expected") from None


def check_urls(text: str) -> tuple[str, ...]:
    """Return scheme, host and port of the addresses in a list with commas. A DN after the host is ignored (RFC 4516).

    Raises:
        InvalidRequest: one of them is invalid. The message does not quote it, because it may contain a password.
    """
    urls: list[str] = []
    # A DN has commas too: "ldap://a/dc=x,dc=y,ldap://b" has three parts, and the second continues the first one's DN.
    may_continue_dn = False
    for part in filter(None, map(clean_value, text.split(","))):
        found = _URL.match(part)
        if found is not None and int(found["port"] or 1) in range(1, 65_536):
            urls.append(found["server"])
            may_continue_dn = found["rest"] not in (None, "/")
        elif not may_continue_dn or "://" in part:
            raise InvalidRequest(f"url must be ldap://host:port or ldaps://host:port; address {len(urls) + 1} is not")
        if _STARTS_TLS.search(part):
            raise InvalidRequest("url cannot request StartTLS; set starttls=true")
    if not urls:
        raise InvalidRequest("at least one url must be provided")
    return tuple(urls)


def password_changes(schema: str, password: str, *, is_phrase: bool = False) -> list[ValueChange]:
    """Return the changes that set an entry's password.

    Args:
        schema: the kind of directory: "openldap", "ad" (Active Directory) or "racf" (IBM's RACF).
        password: the new one.
        is_phrase: whether it is a password phrase, which only RACF tells from a password.
    """
    if schema == "ad":  # [MS-ADTS] 3.1.1.3.1.5
        return [ValueChange("replace", "unicodePwd", [f'"{password}"'.encode("utf-16-le")])]
    if schema == "racf":
        attribute = "racfPassPhrase" if is_phrase else "racfPassword"
        return [
            ValueChange("replace", attribute, [password.encode()]),
            ValueChange("replace", "racfAttributes", [b"noexpired"]),
        ]
    return [ValueChange("replace", "userPassword", [password.encode()])]


def dn_value(text: str) -> str:
    """Escape a string for use as a value in a DN (RFC 4514, section 2.4)."""
    escaped = re.sub(r'[\\,+"<>;=]', lambda found: "\\" + found[0], text).replace("\0", "\\00")
    if escaped.endswith(" "):
        escaped = escaped[:-1] + "\\ "
    return "\\" + escaped if escaped[:1] in {" ", "#"} else escaped


def filter_value(text: str) -> str:
    """Escape a string for use as a value in a filter (RFC 4515, section 3)."""
    return re.sub(r"[\\*()\0]", lambda found: f"\\{ord(found[0]):02x}", text)


def hidden(text: str, secrets: Sequence[str]) -> str:
    """Return a message without passwords that it may quote."""
    for secret in sorted(filter(None, secrets), key=len, reverse=True):
        text = text.replace(secret, "[password]")
    return text


@cache
def library() -> Any:
    """Return the library; its import takes a third of a second.

    Raises:
        InvalidRequest: it is not installed.
    """
    try:
        return importlib.import_module("ldap3")
    except ImportError:
        raise InvalidRequest(f"the library 'ldap3' is not installed on this node; {install_advice('ldap')}") from None


def _cause(error: BaseException) -> str:
    """Return why a connection failed, in the words of the operating system or of OpenSSL where there are any."""
    text = str(error)
    if found := _CERTIFICATE_ERROR.search(text):
        return f"the certificate is not trusted: {found[1]}"
    if found := _SYSTEM_ERROR.search(text):
        return found[1].strip(" )").lower()
    return (text or type(error).__name__)[:REASON_CHARACTERS_MAX]
