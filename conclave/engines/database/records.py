"""What the database engine stores. New fields come last, with defaults."""

import re
from typing import Any, Final

from msgspec import Struct

from conclave.sdk import Collection, Context, unsupported_path
from conclave.sdk.fields.timing import Timing
from conclave.sdk.rotation import Doubt


class Connection(Struct, frozen=True, array_like=True):
    """How a database is reached.

    Attributes:
        plugin: "postgresql-database-plugin" …
        details: the fields of the plugin that were written, without passwords.
        username: of the engine's own account.
        password: of that account.
        next_password: the new password during a rotation, stored before it is sent to the database; otherwise empty. While
            it is set, either it or `password` may be the valid one.
        opened: a counter. Raising it makes the engine open its connections again.
        is_verified: whether a write of this record logs in first; Vault's `verify_connection`.
        skips_import_rotation: the default for the field of this name in its static roles.
        is_rotation_disabled: Vault's `disable_automated_rotation`.
        defaults_to_tls: see `Settings` in `sdk/databases`. An imported connection lacks it, and so does one from an
            earlier release.
        defaults_to_scram: likewise.
    """

    plugin: str
    details: dict[str, Any]
    username: str = ""
    password: str = ""
    allowed_roles: list[str] = []
    root_rotation_statements: list[str] = []
    password_policy: str = ""
    next_password: str = ""
    opened: int = 0
    is_verified: bool = True
    skips_import_rotation: bool = False
    is_rotation_disabled: bool = False
    defaults_to_tls: bool = False
    defaults_to_scram: bool = False

    def __repr__(self) -> str:
        return f"Connection({self.plugin!r})"


CONNECTIONS: Final = Collection("config/{name}", "config", Connection)


class Role(Struct, frozen=True, array_like=True):
    """The settings of dynamic accounts.

    Attributes:
        needs_statements: whether it never gets `Plugin.unsafe_creation`, whatever its connection becomes. Those are Vault's
            statements for a role without its own, and they give too many rights. It is False only for an older or imported
            role that may rely on them.
    """

    db_name: str
    creation_statements: list[str] = []
    revocation_statements: list[str] = []
    renew_statements: list[str] = []
    rollback_statements: list[str] = []
    default_ttl: int = 0
    max_ttl: int = 0
    credential_type: str = "password"
    credential_config: dict[str, str] = {}
    needs_statements: bool = False


ROLES: Final = Collection("roles/{name}", "role", Role)


class Account(Struct, frozen=True, array_like=True):
    """The data of a lease; the account can be revoked without its role.

    Attributes:
        revocation_statements: those of the role when the account was created; they apply if the role is gone.
        hosts: from which the account may log in, in MySQL; its database, in MongoDB.
        is_unique: whether no other account can have its name.
        may_preexist: whether it may have existed before the lease.
    """

    db_name: str
    name: str
    role: str
    revocation_statements: list[str] = []
    hosts: list[str] = []
    is_unique: bool = True
    may_preexist: bool = False


class Holders(Struct, frozen=True, array_like=True):
    """The leases that share an account whose name is not unique. While there are any, no other lease deletes the account.

    Attributes:
        leases: the last part of each id. `accounts.py` has the rules.
    """

    leases: list[str]


class PreexistingAccount(Struct, frozen=True, array_like=True):
    """Marks a failed request whose account existed before, so that revoking its lease does not delete it."""

    expires_ns: int


class StaticRole(Struct, frozen=True, array_like=True):
    """An existing account whose password the engine changes.

    Attributes:
        period_seconds: between two changes; 0 where there is a schedule.
        schedule: when to change it, in cron's notation.
        window_seconds: how long after a scheduled time it may still happen; 0: any time.
        password: the one that is shown.
        next_password: as in `Connection`.
        attempts: not 0 if a rotation has failed, and is due whatever the schedule says.
        rotated_ns: when the password was last changed; 0: the role is not complete yet, and nobody sees it.
        skips_import_rotation: whether the account kept its password at first; `password` is empty until the first change.
        doubt: whether the database has denied the stored password as wrong.
    """

    db_name: str
    username: str
    period_seconds: int = 0
    schedule: str = ""
    window_seconds: int = 0
    rotation_statements: list[str] = []
    credential_type: str = "password"
    credential_config: dict[str, str] = {}
    password: str = ""
    next_password: str = ""
    attempts: int = 0
    rotated_ns: int = 0
    skips_import_rotation: bool = False
    doubt: Doubt = Doubt.NONE

    def __repr__(self) -> str:
        return f"StaticRole({self.username!r})"

    @property
    def timing(self) -> Timing:
        """When its password changes."""
        return Timing(self.period_seconds, self.schedule, self.window_seconds)


STATIC_ROLES: Final = Collection("static-roles/{name}", "static-role", StaticRole)


_ROUTED_BY_VAULT: Final = re.compile(r"\w(?:[\w.-]*\w)?", re.ASCII)
_WITHOUT_SPACE: Final = re.compile(r"\S+")


def check_path(ctx: Context, records: Collection[Any], name: str, *, may_create: bool = False) -> None:
    """Raise `NotFound` for a name that Vault has no route for, because clients such as Ansible rely on its status 404.

    The name of an existing record always passes. With `may_create`, so does any name without white space.
    """
    usual = _WITHOUT_SPACE if may_create else _ROUTED_BY_VAULT
    if not (usual.fullmatch(name) or ctx.storage.exists(records.path(name))):
        raise unsupported_path()
