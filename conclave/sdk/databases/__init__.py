"""Plugins of the database engine: their interface, `Plugin`, and what they share.

`statements.py` puts names and passwords safely into the operator's SQL, `pool.py` reuses connections, and `tls.py` reads a
connection's certificates.
"""

import asyncio
import importlib
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from enum import Enum
from typing import Any, ClassVar, Final

from msgspec import Struct

from conclave.extras import install_advice
from conclave.sdk import Feature, InvalidRequest, RequestError
from conclave.sdk.connectors.http_client import NotSent
from conclave.sdk.databases.placeholders import Syntax
from conclave.sdk.databases.statements import filled, placeholders_in

INLINE_CHARACTERS_MAX: Final = 2_048
"""Longer statements are scanned in a thread, because that can take more than 5 ms."""
MESSAGE_CHARACTERS_MAX: Final = 1_000
FRAGMENT_CHARACTERS_MIN: Final = 6
"""The shortest part of a new password that is hidden in a message."""
POOL_FIELDS: Final = ("max_open_connections", "max_idle_connections", "max_connection_lifetime")
# The database's name in an address: a final "/shop", or "dbname=shop". Without it, the address names only the server.
_NOT_SERVER: Final = re.compile(r"(?<![:/])/[\w-]{0,1024}$|\bdbname=[\w-]*")
_ABOUT_ACCOUNTS: Final = re.compile(r"\b(?:role|user)\b", re.IGNORECASE)


class Purpose(Enum):
    """A kind of statements. Its value has the placeholders that the engine has values for."""

    CREATION = ("name", "username", "password", "expiration")
    RENEWAL = ("name", "username", "expiration")
    REVOCATION = ("name", "username")
    ROTATION = ("name", "username", "password")


class Settings(Struct, frozen=True):
    """What a connection is opened with.

    Attributes:
        details: the plugin's fields, as they were written.
        username: of the engine's account.
        passwords: of that account; the first that opens the database counts.
        opened: a counter. Raising it makes the engine open its connections again.
        is_confined: whether it is in a namespace, and so must not use the node's files, sockets and passwords.
        is_new: whether it is being written. Stored connections keep working with parameters that a write rejects.
        is_static: whether the login is that of a static role, which only `verify` uses.
        defaults_to_tls: whether another host must have verified TLS, unless the details say otherwise.
        defaults_to_scram: whether PostgreSQL gets verifiers instead of passwords, likewise.
    """

    plugin: str
    details: dict[str, Any]
    username: str
    passwords: tuple[str, ...]
    opened: int = 0
    is_confined: bool = False
    is_new: bool = False
    is_static: bool = False
    defaults_to_tls: bool = False
    defaults_to_scram: bool = False

    def __repr__(self) -> str:
        return f"Settings({self.plugin!r})"


class NotReached(NotSent):
    """Nothing was sent to the database: it is unreachable, or rejects the engine's login."""


class NotReady(NotReached):
    """The call had no effect, and is repeated: the database is starting or has no free connection, or the login broke off."""


class NotAdmitted(NotReached):
    """A login has failed for another reason than a wrong password, such as a rule for this node's address."""


class Rejected(InvalidRequest):
    """The database rejects a statement.

    Attributes:
        code: the database's code of the error; empty if the statement was not sent.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class PartlyApplied(Rejected):
    """The database rejects a statement, but keeps the effect of an earlier one, which may have set a password."""


class NameTaken(Rejected):
    """An account of this name existed before, and nothing has changed."""


class Plugin(ABC):
    """An open database. Each method can raise `NotReached`, `Rejected`, or `Unavailable` if the outcome is unknown."""

    name_template: ClassVar[str] = (
        '{{ printf "v-%s-%s-%s-%s" (.DisplayName | truncate 8) (.RoleName | truncate 8) (random 20) (unix_time) }}'
    )
    """The names of accounts, unless the connection has a `username_template`."""
    has_random_names: ClassVar[bool] = False
    """Whether no name of a client or role can cut off the random part of `name_template`. Otherwise each use tests that."""
    default_creation: ClassVar[list[str]] = []
    """Statements for roles that have none; none: such a role is rejected."""
    unsafe_creation: ClassVar[list[str]] = []
    """Vault's statements for such roles, if they give too many rights. Only stored and imported roles keep them."""
    syntax: ClassVar[Syntax | None] = None
    """How its statements are read by default; None if they are not SQL."""
    has_standard_placeholders: ClassVar[bool] = False
    """Whether it passes all statements to `prepared`, with only the placeholders of their `Purpose`."""
    name_bytes_max: ClassVar[int] = 0
    """Where the database would cut a name off; 0 if it does not."""
    tls_fields: ClassVar[tuple[str, ...]] = ()
    """The fields about TLS that it applies."""
    ca_field: ClassVar[str] = "tls_ca"
    tls_opt_out: ClassVar[str] = ""
    """What an operator writes to do without TLS, for messages; see `securing_fields`."""
    connection_fields: ClassVar[tuple[str, ...] | None] = None
    """The other fields of a connection that it reads, besides username and password. Forms offer only these; None: all."""
    samples: ClassVar[Mapping[str, str]] = {}
    """Texts that the forms of a new connection and role propose, by field."""
    library: ClassVar[tuple[str, str] | None] = None
    """The module of an optional driver, and the extra that brings it."""
    libraries: ClassVar[tuple[str, ...]] = ()
    """Further modules to import with the driver, which would import them at its first connection."""
    feature: ClassVar[Feature | None] = None
    """What every member of the cluster needs before a connection can use it."""

    @abstractmethod
    def __init__(self, settings: Settings) -> None:
        """Take the settings; nothing is opened yet.

        Raises:
            InvalidRequest: a field is missing or cannot be used.
        """

    @classmethod
    def hosts_of(cls, statements: Sequence[str]) -> list[str]:
        """Return the other part of the names of accounts that statements create: hosts in MySQL, a database in MongoDB."""
        del statements
        return []

    @classmethod
    def login_of(cls, settings: Settings) -> tuple[str, set[object]]:
        """Return the name by which a static role would mean the engine's account, and the servers that get its password."""
        url = _NOT_SERVER.sub("", str(settings.details.get("connection_url") or ""))
        return settings.username, {(url, settings.details.get("host"), settings.details.get("port"))}

    @classmethod
    def endpoints(cls, settings: Settings) -> set[tuple[str | None, int]]:
        """Return the hosts with their ports; none if they are unknown. A Unix socket without a port is (None, 0)."""
        del settings
        return set()

    @classmethod
    def changed_accounts(cls, name: str, statements: Sequence[str]) -> set[str]:
        """Return the user names whose passwords `set_password` may change for this name."""
        del statements
        return {name.rstrip()}  # MySQL ignores trailing spaces.

    @classmethod
    def securing_fields(cls, settings: Settings) -> Mapping[str, str]:
        """Return the fields that an operator must write to require verified TLS, without secrets."""
        # There are none unless the connection is *exposed*: its password can leave the machine without verified TLS
        # (`sdk/connectors/default_tls.py`).
        del settings
        return {}

    @classmethod
    def unfilled(cls, purpose: Purpose, statements: Sequence[str]) -> str:
        """Return the name of a placeholder that is known to have no value; empty if there is none."""
        # A plugin without `has_standard_placeholders` may fill further ones itself, so an unknown name is accepted there.
        # `CREATION` has all the standard names. Such a name must fit the purpose in any case: a renewal has no {{password}}.
        for name in placeholders_in(statements, cls.syntax):
            may_be_own = (
                not cls.has_standard_placeholders and name.isidentifier() and name not in Purpose.CREATION.value
            )
            if name not in purpose.value and not may_be_own:
                return name
        return ""

    @abstractmethod
    async def verify(self) -> str:
        """Log in, and return the password that is valid."""

    async def try_saving(self) -> str:
        """Return a warning if a restart of the database would undo changes of accounts. It follows a `verify`."""
        return ""

    # After an uncertain `set_password`, the engine tries to log in with the new password. A database may also deny that
    # login for another reason, such as this node's address.
    async def checks_password(self, name: str, statements: Sequence[str]) -> bool:
        """Tell whether a denied login from this node shows that `set_password` has had no effect."""
        del name, statements
        return True

    # A *namesake* is another account with the same user name. In MySQL, it has another host.
    async def changes_namesake(self, statements: Sequence[str]) -> bool:
        """Tell whether `set_password` for the engine's own user name certainly changes only other accounts."""
        del statements
        return False

    async def exists(self, name: str, hosts: Sequence[str]) -> bool | None:
        """Tell whether `delete` would find an account; None if that is unknown. Only names that can repeat are checked."""
        del name, hosts
        return None

    @abstractmethod
    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Create an account.

        Raises:
            NameTaken: it exists already.
        """

    @abstractmethod
    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Extend the lifetime of an account."""

    @abstractmethod
    async def delete(self, name: str, statements: Sequence[str], hosts: Sequence[str]) -> None:
        """Delete an account, if it is there. If that is rejected, take as much of its access away as possible.

        `hosts` are `hosts_of` the statements that have created it.
        """

    @abstractmethod
    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> str | None:
        """Give an existing account another password. After `Rejected`, except `PartlyApplied`, it has the old one.

        It may return a warning, like `try_saving`.
        """

    @abstractmethod
    async def aclose(self) -> None:
        """Close all connections."""


def driver(module: str, extra: str) -> Any:
    """Import a database's driver.

    Raises:
        InvalidRequest: it is not installed; the message names the extra that brings it.
    """
    try:
        return importlib.import_module(module)
    except ImportError:
        raise InvalidRequest(f"the driver {module!r} is not installed on this node; {install_advice(extra)}") from None


def reason(error: BaseException) -> str:
    """Return the message of a driver's error, or of the system's."""
    if isinstance(error, RequestError):
        return str(error)
    return str(error) or type(error).__name__


def hidden(text: str, passwords: Sequence[str], new_passwords: Sequence[str] = ()) -> str:
    """Return a message of a database without the passwords that it may quote.

    Args:
        passwords: of the engine's account.
        new_passwords: those in statements. Messages quote them with escapes, or cut off, so their parts are hidden too.
    """
    size = FRAGMENT_CHARACTERS_MIN
    # Each new password as it is, and as SQL escapes it: with its apostrophes and backslashes doubled.
    forms = [form for each in new_passwords for form in (each, re.sub(r"""['\\]""", r"\g<0>\g<0>", each))]
    parts = {form[at : at + size] for form in forms for at in range(len(form) - size + 1)}
    # Each match is overwritten with null characters, and each run of those becomes one "[password]". The search is in the
    # original text, so it also finds a secret that overlaps another, or that the cut at the limit splits.
    characters = list(text[:MESSAGE_CHARACTERS_MAX])
    for secret in filter(None, {*passwords, *forms, *parts}):
        at = text.find(secret, 0, len(characters) + len(secret))
        while 0 <= at < len(characters):
            characters[at : at + len(secret)] = "\0" * len(secret)
            at = text.find(secret, at + len(secret), MESSAGE_CHARACTERS_MAX + len(secret))
    return re.sub("\0+", "[password]", "".join(characters))


async def scanned[T](statements: Sequence[str], work: Callable[[], T]) -> T:
    """Return the result of work on statements, without delaying other requests."""
    return work() if sum(map(len, statements)) <= INLINE_CHARACTERS_MAX else await asyncio.to_thread(work)


async def prepared(statements: Sequence[str], values: dict[str, str], syntax: Syntax) -> list[str]:
    """Return the single statements of a field with their values; see `statements.filled`.

    Raises:
        Rejected: a placeholder has no value, or its value cannot be quoted.
    """
    try:
        return await scanned(statements, lambda: filled(statements, values, syntax))
    except InvalidRequest as error:
        raise Rejected(str(error)) from None


def is_about_accounts(statements: Sequence[str]) -> bool:
    """Tell whether expanded statements manage the database's own accounts, rather than rows of an application's table."""
    return any(_ABOUT_ACCOUNTS.search(statement) for statement in statements)
