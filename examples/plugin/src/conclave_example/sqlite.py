"""A database plugin: accounts are rows in an application's SQLite file. `connection_url` is the file's path.

SQLite has no accounts of its own. The default statements expect this table:

    CREATE TABLE accounts (name TEXT PRIMARY KEY, password_sha256 TEXT, expires TEXT)
"""

import asyncio
import sqlite3
from collections.abc import Sequence
from contextlib import closing
from hashlib import sha256
from pathlib import Path
from typing import ClassVar

from conclave.sdk import InvalidRequest
from conclave.sdk.databases import NameTaken, NotReached, Plugin, Rejected, Settings, hidden, prepared
from conclave.sdk.databases.placeholders import POSTGRESQL
from conclave.sdk.databases.statements import expiration

RENEWAL = ["UPDATE accounts SET expires = '{{expiration}}' WHERE name = '{{name}}'"]
REVOCATION = ["DELETE FROM accounts WHERE name = '{{name}}'"]
ROTATION = ["UPDATE accounts SET password_sha256 = '{{password_sha256}}' WHERE name = '{{name}}'"]
LOCK_SECONDS_MAX = 2
"""A thread cannot be stopped, so it must give up before the server's time limit."""


class Sqlite(Plugin):
    """One file, which is opened for each call."""

    default_creation: ClassVar[list[str]] = [
        "INSERT INTO accounts VALUES ('{{name}}', '{{password_sha256}}', '{{expiration}}')"
    ]
    syntax = POSTGRESQL  # SQLite has the same quotes.

    def __init__(self, settings: Settings) -> None:
        if settings.is_confined:
            raise InvalidRequest("a mount in a namespace cannot use the files of a node")
        self._path = Path(settings.details.get("connection_url") or "")
        if not self._path.is_absolute():
            raise InvalidRequest("connection_url must be the absolute path of an SQLite file")

    async def verify(self) -> str:
        """Open the file; it has no password."""
        await self._run(["SELECT count(*) FROM sqlite_master"])
        return ""

    async def create(self, name: str, password: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Add an account."""
        try:
            await self._run(statements, name=name, password=password, expiration=expiration(expires_ns))
        except Rejected as error:
            if error.code == "SQLITE_CONSTRAINT_PRIMARYKEY":  # The rollback of the lease must spare that account.
                raise NameTaken(f"the account {name!r} exists") from None
            raise

    async def renew(self, name: str, expires_ns: int, statements: Sequence[str]) -> None:
        """Change the expiry of an account."""
        await self._run(statements or RENEWAL, name=name, expiration=expiration(expires_ns))

    async def delete(self, name: str, statements: Sequence[str], hosts: Sequence[str]) -> None:
        """Remove an account; a missing one counts as removed."""
        del hosts
        await self._run(statements or REVOCATION, name=name)

    async def set_password(self, name: str, password: str, statements: Sequence[str]) -> None:
        """Change the password of an account."""
        if not await self._run(statements or ROTATION, name=name, password=password):
            raise Rejected(f"there is no account {name!r}")

    async def aclose(self) -> None:
        """Do nothing, because nothing stays open."""

    async def _run(self, statements: Sequence[str], **values: str) -> int:
        """Run statements in one transaction, and return the number of changed rows."""
        password = values.get("password", "")
        if password:
            values["password_sha256"] = sha256(password.encode()).hexdigest()
        filled = await prepared(statements, values, POSTGRESQL)
        try:
            return await asyncio.to_thread(self._execute, filled)
        except sqlite3.Error as error:
            code, message = getattr(error, "sqlite_errorname", ""), hidden(str(error), [], [password])
            if code in {"SQLITE_CANTOPEN", "SQLITE_BUSY"}:
                raise NotReached(message) from None
            raise Rejected(message, code) from None

    def _execute(self, statements: list[str]) -> int:
        address = f"{self._path.as_uri()}?mode=rw"  # never creates the file
        with closing(sqlite3.connect(address, uri=True, timeout=LOCK_SECONDS_MAX)) as database, database:
            database.execute("BEGIN")
            for statement in statements:
                database.execute(statement)
            return database.total_changes
