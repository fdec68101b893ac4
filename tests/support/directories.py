"""A directory in memory, in the place of `conclave.sdk.connectors.ldap_client.connected`.

directory = MemoryDirectory({"cn=keeper,dc=example": "keeper-0"})
monkeypatch.setattr("conclave.providers.ldap.sessions.connected", directory.connected)
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

from conclave.sdk.connectors.http_client import ConnectionLost, NotSent
from conclave.sdk.connectors.ldap_client import (
    Directory,
    DirectoryBusy,
    DirectoryRejection,
    DirectorySettings,
    Entry,
    EntryChange,
    Scope,
)

NO_SUCH_OBJECT, ALREADY_EXISTS, NO_SUCH_ATTRIBUTE, CONSTRAINT, WRONG_LOGIN = 32, 68, 16, 19, 49


class MemoryDirectory:
    """Entries by their DN in lower case, each with its attributes.

    Attributes:
        is_away: it cannot be reached.
        loses_responses: it does what it is asked, and nobody hears of it.
        rejections: how many new passwords it rejects from now on.
        busy_changes: how many changes it is too busy for from now on.
        logins: the user of each connection.
    """

    def __init__(self, passwords: Mapping[str, str]) -> None:
        self.entries: dict[str, dict[str, list[bytes]]] = {}
        for dn, password in passwords.items():
            name, _, value = dn.partition(",")[0].partition("=")
            self.entries[dn.lower()] = {name: [value.encode()], "userPassword": [password.encode()]}
        self.is_away = False
        self.loses_responses = False
        self.rejections = self.busy_changes = 0
        self.logins: list[str] = []

    def opens(self, dn: str, password: str) -> bool:
        return self.entries.get(dn.lower(), {}).get("userPassword") == [password.encode()]

    @contextmanager
    def connected(self, settings: DirectorySettings) -> Iterator[Directory]:
        if self.is_away:
            raise NotSent(f"{settings.urls[0]}: connection refused")
        self.logins.append(settings.user)
        valid = [password for password in settings.passwords if password and self.opens(settings.user, password)]
        if not valid:
            raise DirectoryRejection(f"failed to bind as {settings.user}", WRONG_LOGIN, is_login=True)
        yield _Connection(self, valid[0])


class _Connection(Directory):
    def __init__(self, directory: MemoryDirectory, password: str) -> None:
        self._directory = directory
        self.password = password

    def search(
        self, base: str, filter_text: str, *, scope: Scope = "subtree", attributes: Sequence[str] = ()
    ) -> list[Entry]:
        del scope, attributes
        found = re.search(r"\((\w+)=([^)]*)\)", filter_text)
        assert found is not None, filter_text
        value = re.sub(r"\\([0-9a-f]{2})", lambda code: chr(int(code[1], 16)), found[2]).encode()
        return [
            Entry(dn, entry)
            for dn, entry in self._directory.entries.items()
            if dn.endswith(base.lower()) and value in entry.get(found[1], [])
        ]

    def change(self, change: EntryChange) -> None:
        entries, dn = self._directory.entries, change.dn.lower()
        if self._directory.busy_changes:
            self._directory.busy_changes -= 1
            raise DirectoryBusy('LDAP Result Code 51 "Busy"')
        if change.kind == "add":
            if dn in entries:
                raise DirectoryRejection('LDAP Result Code 68 "Entry Already Exists"', ALREADY_EXISTS)
            if dn.partition(",")[2].startswith("ou=nowhere"):
                raise DirectoryRejection('LDAP Result Code 32 "No Such Object"', NO_SUCH_OBJECT)
            entries[dn] = {each.attribute: list(each.values) for each in change.changes}
        elif dn not in entries:
            raise DirectoryRejection('LDAP Result Code 32 "No Such Object"', NO_SUCH_OBJECT)
        elif change.kind == "delete":
            del entries[dn]
        else:
            self._modify(entries[dn], change)
        if self._directory.loses_responses:
            self._directory.is_away = True
            raise ConnectionLost("the connection broke")

    def _modify(self, entry: dict[str, list[bytes]], change: EntryChange) -> None:
        for each in change.changes:
            if self._directory.rejections and each.attribute == "userPassword":
                self._directory.rejections -= 1
                said = each.values[0].decode()  # as careless servers do it
                raise DirectoryRejection(f'LDAP Result Code 19 "Constraint Violation": {said} is too old', CONSTRAINT)
            if each.kind == "replace":
                entry[each.attribute] = list(each.values)
            elif each.kind == "add":
                entry.setdefault(each.attribute, []).extend(each.values)
            elif not set(each.values) <= set(entry.get(each.attribute, [])):
                raise DirectoryRejection('LDAP Result Code 16 "No Such Attribute"', NO_SUCH_ATTRIBUTE)
            else:
                entry[each.attribute] = [value for value in entry[each.attribute] if value not in each.values]
