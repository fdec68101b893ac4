"""Writes one field of one record, reads the record, and tells what went wrong.

A text such as `$entity` in a path or a value stands for something that is made on first use; see `Trial`.
"""

import re
from collections.abc import Iterator
from functools import cached_property
from typing import Any

import msgspec
from msgspec import Struct, inspect, structs

from conclave.core.request.outcomes import Outcome
from conclave.formats.durations import parse_seconds
from conclave.sdk.engine import Response
from conclave.sdk.errors import InternalError, InvalidRequest
from tests.clients import Client
from tests.support.fakes import data_of

COMPANIONS: dict[str, dict[str, Any]] = {"rotation_window": {"rotation_schedule": "0 3 * * 6"}}
FIXED_MOUNTS = ("sys", "identity", "auth/token")
PLACEHOLDER = re.compile(r"(?<![0-9a-z])\$([a-z_]+)")
PASSWORD_POLICY = 'length = 20\nrule "charset" { charset = "abc" }'
GUESSES: dict[type, list[Any]] = {
    inspect.BoolType: [True, False],
    inspect.IntType: [7200, 172800, 20, 3],
    inspect.FloatType: [1500.5],
    inspect.StrType: ["sample", "2h0m0s", "$outside/sample"],
    inspect.ListType: [["sample"], ["10.1.0.0/16"], ["$outside/sample"], ["1.2.3.4"]],
    inspect.DictType: [{"key": "Value"}],
}
"""Values to try, by type; the first that is accepted counts."""


class Record(Struct):
    """How to write one record and read it.

    Attributes:
        path: below the mount.
        fields: the least that a write needs.
        before: other records that it needs, by path below the mount.
        read_path: where it is read, if not at `path`; `$written` is the id that the write returned.
        samples: values by field, where a guess from the field's type is not valid.
        companions: by field, further fields that it needs; None leaves one out.
        shown: by field, what the read has in its place, as in Vault.
        nested: the declarations of fields that are objects; their fields have names such as "config.max_lease_ttl".
        rejected: fields that take no value but their default.
        unread: fields that only steer the write, or that Vault does not return either.
        only: the fields to try, where each has a path of its own: `$field`.
        is_deletable: whether each field is tried in a new record, and then in an existing one.
    """

    path: str
    fields: dict[str, Any] = {}
    before: dict[str, dict[str, Any]] = {}
    read_path: str = ""
    samples: dict[str, Any] = {}
    companions: dict[str, dict[str, Any]] = {}
    shown: dict[str, dict[str, Any]] = {}
    nested: dict[str, type[Struct]] = {}
    rejected: set[str] = set()
    unread: set[str] = set()
    only: set[str] = set()
    is_deletable: bool = True

    def types(self, declared: type[Struct]) -> dict[str, Any]:
        """Return the type of each field, with those of nested fields in place of their object."""
        found = {each.encode_name: each.type for each in structs.fields(declared)}
        for name, inner in self.nested.items():
            del found[name]
            found |= {f"{name}.{each.encode_name}": each.type for each in structs.fields(inner)}
        return {name: found[name] for name in sorted(self.only) or found}


def guesses(kind: inspect.Type) -> Iterator[Any]:
    """Yield values of a type."""
    if isinstance(kind, inspect.Metadata):
        yield from guesses(kind.type)
    elif isinstance(kind, inspect.UnionType):
        for each in kind.types:
            yield from guesses(each)
    elif isinstance(kind, inspect.LiteralType):
        yield from kind.values
    else:
        yield from GUESSES.get(type(kind), ())


def is_same(written: Any, read: Any) -> bool:
    """Compare as clients do: a duration may be seconds or text, a list text with commas, and false missing."""
    if written is False and read is None:
        return True
    if isinstance(written, list) != isinstance(read, list):
        written, read = (",".join(map(str, each)) if isinstance(each, list) else each for each in (written, read))
    if {type(written), type(read)} == {int, str}:
        try:
            return parse_seconds(written) == parse_seconds(read)
        except InvalidRequest, ValueError:
            return False
    return bool(written == read) and isinstance(written, bool) == isinstance(read, bool)


def is_rejection(outcome: Outcome) -> bool:
    """Whether a value was rejected on purpose. Vault answers some bad values with status 500 and a list of errors."""
    return isinstance(outcome, InvalidRequest) or (isinstance(outcome, InternalError) and "occurred:" in str(outcome))


class Trial:
    """One record, in a new mount unless the mount is fixed. Each attribute can be named in a text, as `$name`.

    Attributes:
        outside: the address of the test's own HTTP server, the only one that a write may call.
        endpoint: its host and port.
        port: its port.
        written: the id that the last write returned.
        field: the name of the field that is tried, as paths have it.
    """

    def __init__(self, vault: Client, mount: str, record: Record, outside: str) -> None:
        self._vault, self._mount, self._record = vault, mount, record
        self.outside, self.endpoint = outside, outside.partition("//")[2]
        self.port = outside.rpartition(":")[2]
        self.written = self.field = ""
        if mount not in FIXED_MOUNTS:
            path = f"sys/{mount}" if "/" in mount else f"sys/mounts/{mount}"
            vault.delete(path)
            self._made(path, {"type": mount.rpartition("/")[2]})
        for path, fields in record.before.items():
            self._made(f"{mount}/{path}", fields)

    def fault(self, name: str, values: list[Any]) -> str:
        """Write each accepted value of a boolean, or else the first; return what went wrong, if anything.

        The first write creates the record, if it does not exist. The later ones change it.
        """
        record, outcome, is_accepted = self._record, None, False
        self.field = name.replace("_", "-")
        for value in [each for each in values if each or name not in record.rejected]:
            fields = (COMPANIONS | record.companions).get(name, {}) | {name: value}
            outcome = self._write(fields)
            if is_rejection(outcome):
                continue
            if name in record.rejected:
                return f"{value!r} is not rejected: {outcome!r}"
            if found := self._difference(name, value, outcome) or self._fault_of_change(name, fields):
                return found
            is_accepted = True
            if not isinstance(value, bool):
                break
        is_rejected = outcome is not None and name in record.rejected
        return "" if is_accepted or is_rejected else f"no value is accepted: {outcome!r}"

    def fault_of_patch(self, name: str, values: list[Any]) -> str:
        """Patch one field of an existing record; return what went wrong, if anything."""
        outcome = None
        for value in [each for each in values if each or name not in self._record.rejected]:
            self._delete()
            created = self._write({})
            assert isinstance(created, Response), created
            fields = (COMPANIONS | self._record.companions).get(name, {}) | {name: value}
            outcome = self._vault.patch(self._read_path(), self._filled(fields))
            if not is_rejection(outcome):
                return (
                    f"{value!r} is not rejected"
                    if name in self._record.rejected
                    else self._difference(name, value, outcome)
                )
        return "" if name in self._record.rejected else f"no value is accepted: {outcome!r}"

    def defaults(self) -> dict[str, Any]:
        """Create the record with the least fields, and return what it has in the others."""
        if self._record.only:
            return {}
        created = self._write({})
        assert isinstance(created, Response), created
        return {name: value for name, value in self._read().items() if name not in self._record.fields}

    def _delete(self) -> None:
        if self._record.is_deletable:
            self._vault.delete(self._read_path())

    def _fault_of_change(self, name: str, fields: dict[str, Any]) -> str:
        """Create the record without the field, and then set it; that may be rejected, but not ignored."""
        if not self._record.is_deletable:
            return ""
        self._delete()
        created = self._write({})
        assert isinstance(created, Response), created
        outcome = self._write(fields)
        found = "" if is_rejection(outcome) else self._difference(name, fields[name], outcome)
        self._delete()
        return found and f"in an existing record, {found}"

    def _difference(self, name: str, value: Any, outcome: Outcome) -> str:
        if not isinstance(outcome, Response):
            return f"{value!r} fails with {outcome!r}"
        read = self._read()
        expected = self._filled(self._record.shown.get(name, {name: value}))
        found = {key: read.get(key) for key in expected}
        return "" if all(is_same(expected[key], found[key]) for key in expected) else f"{value!r} is read as {found!r}"

    def _write(self, more: dict[str, Any]) -> Outcome:
        fields: dict[str, Any] = {}
        for name, value in (self._record.fields | more).items():
            outer, _, inner = name.partition(".")
            if value is not None:
                fields[outer] = fields.get(outer, {}) | {inner: value} if inner else value
        outcome = self._vault.write(self._filled(f"{self._mount}/{self._record.path}"), self._filled(fields))
        if "$written" in self._record.read_path and isinstance(outcome, Response) and outcome.data:
            self.written = data_of(outcome).get("id") or data_of(outcome)["method_id"]
        return outcome

    def _read_path(self) -> str:
        return str(self._filled(f"{self._mount}/{self._record.read_path or self._record.path}"))

    def _read(self) -> dict[str, Any]:
        found = msgspec.json.decode(msgspec.json.encode(self._vault.data(self._read_path())))
        inner = {f"{name}.{key}": value for name in self._record.nested for key, value in found[name].items()}
        return {**found, **found.get("connection_details", {}), **inner}

    def _filled(self, value: Any) -> Any:
        text = msgspec.json.encode(value).decode()
        return msgspec.json.decode(PLACEHOLDER.sub(lambda found: getattr(self, found[1]), text))

    def _made(self, path: str, fields: dict[str, Any]) -> Any:
        outcome = self._vault.write(self._filled(path), self._filled(fields))
        assert isinstance(outcome, Response), (path, outcome)
        return outcome.data and data_of(outcome)

    @cached_property
    def signer(self) -> str:
        self._vault.delete("sys/mounts/signer")
        self._made("sys/mounts/signer", {"type": "kubernetes-signer"})
        return "signer"

    @cached_property
    def password_policy(self) -> str:
        self._made("sys/policies/password/sample", {"policy": PASSWORD_POLICY})
        return "sample"

    @cached_property
    def signing_key(self) -> str:
        self._made("identity/oidc/key/sample", {"algorithm": "ES256", "allowed_client_ids": "*"})
        return "sample"

    @cached_property
    def secrets(self) -> str:
        return str(self._vault.data("sys/mounts/secret")["uuid"])

    @cached_property
    def accessor(self) -> str:
        self._made("sys/auth/people", {"type": "userpass"})
        return str(self._vault.data("sys/auth/people")["accessor"])

    @cached_property
    def other_accessor(self) -> str:
        self._made("sys/auth/machines", {"type": "approle"})
        return str(self._vault.data("sys/auth/machines")["accessor"])

    @cached_property
    def entity(self) -> str:
        return str(self._made("identity/entity", {})["id"])

    @cached_property
    def other_entity(self) -> str:
        return str(self._made("identity/entity", {})["id"])

    @cached_property
    def group(self) -> str:
        return str(self._made("identity/group", {"type": "external"})["id"])

    @cached_property
    def other_group(self) -> str:
        return str(self._made("identity/group", {"type": "external"})["id"])

    @cached_property
    def internal_group(self) -> str:
        return str(self._made("identity/group", {})["id"])

    @cached_property
    def alias(self) -> str:
        fields = {"name": "a", "mount_accessor": "$accessor", "canonical_id": "$entity"}
        return str(self._made("identity/entity-alias", fields)["id"])

    @cached_property
    def group_alias(self) -> str:
        fields = {"name": "a", "mount_accessor": "$accessor", "canonical_id": "$group"}
        return str(self._made("identity/group-alias", fields)["id"])

    @cached_property
    def method(self) -> str:
        return str(self._made("identity/mfa/method/totp", {"issuer": "a"})["method_id"])

    @cached_property
    def second_issuer(self) -> dict[str, str]:
        return dict(self._made("pki/root/generate/internal", {"common_name": "Second", "key_type": "ec"}))

    @property
    def issuer(self) -> str:
        return self.second_issuer["issuer_id"]

    @property
    def issuer_key(self) -> str:
        return self.second_issuer["key_id"]

    @cached_property
    def ssh_issuer(self) -> str:
        return str(self._made("ssh/issuers/import", {"generate_signing_key": True, "key_type": "ed25519"})["issuer_id"])
