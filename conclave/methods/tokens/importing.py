"""Imports the service tokens and token roles of Vault or OpenBao (the *source*), and the keys of their batch tokens.

The source has two records for a service token: the token itself, and its lease, which has the expiry and the *terms* of a
renewal. Both become one `TokenRecord`. A batch token has no record, so only the keys that decrypt it are imported.

`with ctx.item(…)` surrounds the import of one object. If the block raises `Unsupported`, or the object cannot be converted,
it undoes its writes, reports the object as skipped, and swallows the error (`importing/context.py`).

A token that is being revoked, alone or with its auth method, or that has lost its lease, is imported as expired. So it is
invalid from the start, and its children and leases are revoked after the import. A token whose parent no longer exists works
in the source, and becomes an orphan. The report names a token by its accessor.
"""

from collections.abc import Iterator
from functools import lru_cache, partial
from typing import Final, override

import msgspec
from msgspec import Struct, structs

from conclave.core.context.permissions import RESPONSE_WRAPPING
from conclave.core.leases.revocation import lease_of_token
from conclave.core.leases.store import leases_of
from conclave.core.login.issue import kept_names
from conclave.core.routing.mounts import IDENTITY_PATH, TOKEN_PATH
from conclave.core.routing.namespaces import namespace_id_in, qualified
from conclave.core.state.view import AREA_TOKENS
from conclave.core.tokens.imported import BATCH_KEYS, BatchKeys, token_id_in
from conclave.core.tokens.roles import RoleFields, TokenRole, merged
from conclave.core.tokens.store import CHAIN_TOKENS_MAX, TEXT_CHARACTERS, TokenRecord, Tokens, name_of
from conclave.importing.context import Import, MountImport, core_import
from conclave.importing.tokens import TOKENS, StoredLease, StoredToken, Terms, decode_token, lease_of, stored_name
from conclave.methods.tokens.method import DROP_KEYS_TASK, ROLES
from conclave.sdk.crypto import new_base62
from conclave.sdk.errors import RequestError
from conclave.sdk.fields.cidrs import check_cidrs
from conclave.sdk.formats import NANOSECONDS, rfc3339
from conclave.sdk.importing import (
    ImportContext,
    ImportedLogin,
    Importer,
    Record,
    SourceLogin,
    Unsupported,
    seconds_of,
    time_ns_of,
    token_type,
)
from conclave.sdk.names import AUTH_PREFIX, ROOT

PARENTS_CACHED_MAX: Final = 8192
SOURCE_TTL_SECONDS_MAX: Final = 32 * 24 * 3600
"""The source's default `max_lease_ttl`; its configuration is not in the snapshot."""

_KNOWN_FIELDS: Final = (*StoredToken.__struct_fields__, "type", "namespace_id")
_REPLACE: Final = "give its client a new token"
_NO_TERMS: Final = Terms()
_NEVER: Final = 0
"""The `expires_ns` of a token that does not expire."""


class TokenImporter(Importer):
    @override
    def import_records(self, ctx: ImportContext) -> None:
        mount = core_import(ctx)
        for name, record in mount.namespace.source.records("sys/token/roles/"):
            with ctx.item(f"roles/{name}", "token_roles", record):
                ctx.storage.put(ROLES.path(name), _role(name, record))
        tokens = _ServiceTokens(mount)
        tokens.import_all()
        if not mount.view.namespace.id:  # OpenBao encrypts the batch tokens of all namespaces with the root's keys
            with ctx.item(BATCH_KEYS):
                _keep_batch_keys(mount, tokens.longest_ttl_seconds)


def _role(name: str, record: Record) -> TokenRole:
    record.ignore("name")
    lists = ("allowed_policies", "disallowed_policies", "allowed_policies_glob", "disallowed_policies_glob")
    fields = record.take(*lists, "allowed_entity_aliases", "orphan", "renewable", "token_num_uses")
    fields |= {"token_type": token_type(record), "token_no_default_policy": record.flag("token_no_default_policy")}
    # Each of these settings has two names, such as `period` and `token_period`. The newer name decides if they differ.
    # Otherwise a value under the older name is written with that name, so that a read of the role still shows both.
    readers = (("period", Record.seconds), ("explicit_max_ttl", Record.seconds), ("bound_cidrs", Record.texts))
    for older_name, read in readers:
        newer_name = f"token_{older_name}"
        older_value = read(record, older_name)
        newer_value = read(record, newer_name)
        is_overridden = bool(newer_value) and newer_value != older_value
        if older_value and not is_overridden:
            fields[older_name] = older_value
        else:
            fields[newer_name] = newer_value
    role = merged(TokenRole(name), RoleFields(**fields))
    return structs.replace(role, path_suffix=record.text("path_suffix"))  # the source allows more characters


class _Parent(Struct, frozen=True):
    """What a token's children need to know about it."""

    name: str
    created_ns: int
    parent_id: str
    is_supported: bool


class _ServiceTokens:
    """Imports the service tokens of one namespace.

    Attributes:
        longest_ttl_seconds: of the tokens so far. The source's `max_lease_ttl` was at least this high, so its batch tokens
            may live as long.
    """

    def __init__(self, ctx: MountImport) -> None:
        self._ctx = ctx
        self._namespace = ctx.namespace
        self._namespace_id = ctx.view.namespace.id
        self._storage = ctx.view.area(AREA_TOKENS)
        self._tokens = Tokens(ctx.view)
        self._leases = leases_of(ctx.view)
        self._parent = lru_cache(PARENTS_CACHED_MAX)(partial(_read_parent, ctx.run))
        skipped = ctx.namespace.skipped_mounts
        # A mount is "tainted" while the source is disabling it, and revoking its tokens.
        self._revoked_paths = tuple(path for path, entry in skipped.items() if entry.get("tainted"))
        self._unrenewable_mounts: set[str] = set()
        self.longest_ttl_seconds = 0

    def import_all(self) -> None:
        ctx = self._ctx
        root_count = 0
        for name, source in self._namespace.source.records(TOKENS):
            with ctx.item(_shown_path(source), "", source):
                source.ignore(*_KNOWN_FIELDS)
                record = self._import(name, msgspec.convert(source.fields, StoredToken))
                if not self._has_passed(record.expires_ns):
                    ctx.run.report.counts["tokens"] += 1
                    if record.is_root:
                        root_count += 1
        if root_count:
            where = f' of the namespace "{self._namespace.path}"' if self._namespace_id else ""
            ctx.run.report.notices.append(
                f"The source's root tokens{where} keep working ({root_count}). Revoke those that you no longer need."
            )

    def _import(self, name: str, token: StoredToken) -> TokenRecord:
        if restriction := _unsupported_restriction(token):
            raise Unsupported(f"Conclave has no tokens with {restriction}", _REPLACE)
        if namespace_id_in(token.id) != self._namespace_id:
            raise Unsupported("its text does not end with the id of its namespace", _REPLACE)
        lease = lease_of(self._namespace, name, token)
        record = self._record(token, lease)
        if self._storage.exists(record.name):
            raise Unsupported("this cluster already has a token with the same text", "replace it and its child tokens")
        self._tokens.add(record)
        if record.lease_id:
            self._leases.add_imported(lease_of_token(record, lease.login_role if lease else ""))
        # `max_lease_ttl` does not limit root tokens and wrapping tokens, so their lifetimes say nothing about it.
        if not record.is_root and record.policies != [RESPONSE_WRAPPING]:
            self.longest_ttl_seconds = max(self.longest_ttl_seconds, record.ttl_seconds)
        return record

    def _record(self, token: StoredToken, lease: StoredLease | None) -> TokenRecord:
        ancestors = list(self._ancestors(token))
        terms = lease.auth if lease and lease.auth else _NO_TERMS
        expires_ns = self._expires_ns(token, lease)
        # Without a `login`, the token cannot be renewed.
        login = None if self._has_passed(expires_ns) else self._login(token, terms)
        meta = token.meta
        if login is not None and login.metadata:
            meta = dict(login.metadata)
        aliases = terms.group_aliases
        return TokenRecord(
            name=name_of(token_id_in(token.id)),
            accessor=token.accessor or self._new_accessor(),
            policies=token.policies or [],
            path=token.path,
            created_ns=self._creation_time_ns(token, lease, ancestors),
            ttl_seconds=seconds_of(token.ttl),
            expires_ns=expires_ns,
            explicit_max_ttl_seconds=seconds_of(token.explicit_max_ttl),
            period_seconds=seconds_of(token.period),
            num_uses=token.num_uses,
            parent=ancestors[0].name if ancestors else "",
            is_renewable=terms.renewable and login is not None,
            display_name=token.display_name,
            meta=meta,
            entity_id=self._entity_id(token),
            role=token.role,
            renewed_ns=self._ctx.from_wall(time_ns_of(lease.last_renewal_time)) if lease else 0,
            bound_cidrs=check_cidrs(token.bound_cidrs) if token.bound_cidrs else [],
            has_lease=lease is not None,
            evidence="" if login is None else login.evidence,
            namespace_id=self._namespace_id,
            groups=None if aliases is None else kept_names([each.name for each in aliases if each]),
            stored_lease_id=lease.lease_id if lease else "",
            is_imported=True,
            imported_ns=self._ctx.now_ns,
        )

    def _new_accessor(self) -> str:
        return qualified(new_base62(self._ctx.random, TEXT_CHARACTERS), self._namespace_id)

    def _creation_time_ns(self, token: StoredToken, lease: StoredLease | None, ancestors: list[_Parent]) -> int:
        """A token must not be older than its parent, even if the source's clocks differed."""
        times_ns = [_created_ns(token, lease), *(each.created_ns for each in ancestors)]
        return self._ctx.from_wall(max(times_ns))

    def _entity_id(self, token: StoredToken) -> str:
        if not token.entity_id:
            return ""
        without_namespace = token.entity_id.partition(".")[0]
        return qualified(without_namespace, self._namespace_id)

    def _expires_ns(self, token: StoredToken, lease: StoredLease | None) -> int:
        """Return when a token expires: now if it must be invalid from the start, or `_NEVER`."""
        now_ns = self._ctx.now_ns
        is_being_revoked = token.num_uses < 0 or bool(lease and lease.revoke_error)
        if is_being_revoked or token.path.startswith(self._revoked_paths):
            return now_ns
        if lease:
            lease_end_ns = self._ctx.from_wall(time_ns_of(lease.expire_time))
            if lease_end_ns:
                return lease_end_ns
        # Only a root token without a TTL needs no lease that expires. Any other token has lost its lease.
        is_unlimited = token.policies == [ROOT] and not token.ttl
        return _NEVER if is_unlimited else now_ns

    def _has_passed(self, expires_ns: int) -> bool:
        return _NEVER < expires_ns <= self._ctx.now_ns

    def _ancestors(self, token: StoredToken) -> Iterator[_Parent]:
        """Yield the parent, its parent, and so on."""
        parent_id = token.parent
        for _ in range(CHAIN_TOKENS_MAX):
            parent = self._parent(parent_id) if parent_id else None
            if parent is None:
                return
            if not parent.is_supported:
                raise Unsupported("its parent is left out", _REPLACE)
            yield parent
            parent_id = parent.parent_id
        raise Unsupported(f"it has {CHAIN_TOKENS_MAX} ancestors or more", _REPLACE)

    def _login(self, token: StoredToken, terms: Terms) -> ImportedLogin | None:
        """Return what the token's auth method needs for a renewal; None if it cannot renew the token."""
        mount = self._namespace.mount_at(token.path)
        is_from_token_method = mount is self._ctx  # This importer's own mount is auth/token/.
        if is_from_token_method or token.policies == [RESPONSE_WRAPPING]:
            return ImportedLogin(token.meta or {})
        if mount is None:
            skipped = (path for path in self._namespace.skipped_mounts if token.path.startswith(path))
            self._note_unrenewable(next(skipped, AUTH_PREFIX), "their auth method is not imported")
            return None
        login = SourceLogin(token.path.removeprefix(mount.record.path), token.meta or {}, terms.internal_data or {})
        try:
            return mount.importer.import_login(mount, login)
        except Unsupported as error:
            self._note_unrenewable(mount.record.path, error.reason)
        except RequestError, ValueError, LookupError, TypeError:  # their messages may quote a secret
            self._note_unrenewable(mount.record.path, "the records of their logins have an unexpected form")
        return None

    def _note_unrenewable(self, mount_path: str, reason: str) -> None:
        if mount_path not in self._unrenewable_mounts:
            self._unrenewable_mounts.add(mount_path)
            text = f"it has tokens that work until they expire, but cannot be renewed: {reason}"
            self._ctx.run.report.note(self._namespace.path + mount_path, text, "let their clients log in again")


def _shown_path(source: Record) -> str:
    try:
        return f"accessors/{source.text('accessor')}"
    except ValueError:  # The record is malformed. Its import then fails, too, and is reported under this path.
        return "accessors/"


def _unsupported_restriction(token: StoredToken) -> str:
    """Return a restriction of a token that Conclave does not have; empty if there is none."""
    if token.inline_policy:
        return "an inline policy"
    if token.no_identity_policies and token.entity_id:
        return "an entity whose policies do not apply"
    if token.bound_cidrs and any(each.startswith(("/", '"')) for each in token.bound_cidrs):
        return "a binding to a Unix socket"
    if token.policies == ["control-group"] or (token.policies == [RESPONSE_WRAPPING] and token.internal_meta):
        return "a control group"
    return ""


def _read_parent(run: Import, token_id: str) -> _Parent | None:
    namespace = run.namespaces.get(namespace_id_in(token_id))
    if namespace is None:
        raise Unsupported("the namespace of its parent is left out", _REPLACE)
    name = stored_name(namespace, token_id)
    value = namespace.source.get(TOKENS + name)
    if value is None:
        return None
    token = decode_token(value)
    created_ns = _created_ns(token, lease_of(namespace, name, token))
    is_supported = not _unsupported_restriction(token)
    return _Parent(name_of(token_id_in(token_id)), created_ns, token.parent, is_supported=is_supported)


def _created_ns(token: StoredToken, lease: StoredLease | None) -> int:
    """Return when a token was created. Its own record has only the second, so its lease gives the time within that second."""
    second_ns = token.creation_time * NANOSECONDS
    if lease is None:
        return second_ns
    end_of_second_ns = second_ns + NANOSECONDS - 1
    return max(second_ns, min(time_ns_of(lease.issue_time), end_of_second_ns))


def _keep_batch_keys(ctx: MountImport, seen_ttl_seconds: int) -> None:
    """Store the keys of the source's barrier, until no batch token can be valid any more."""
    keyring = ctx.run.source.record("core/keyring")
    if keyring is None:
        return
    keys = {(each.integer("Term"), each.data("Value")) for each in map(Record, keyring.get("Keys") or ())}
    expires_ns = ctx.now_ns + max(seen_ttl_seconds, *_batch_ttls_seconds(ctx.run)) * NANOSECONDS
    storage = ctx.view.area(AREA_TOKENS)
    if earlier := storage.get(BATCH_KEYS, BatchKeys):
        keys = keys.union(earlier.keys)
        expires_ns = max(expires_ns, earlier.expires_ns)
    storage.put(BATCH_KEYS, BatchKeys(sorted(keys), ctx.now_ns, expires_ns, ctx.ahead_ns))
    ctx.schedule(DROP_KEYS_TASK, expires_ns)
    date = rfc3339(ctx.to_wall(expires_ns))[:10]
    ctx.run.report.notices.append(
        f"The source's encryption keys are kept for its batch tokens until {date}. To delete them "
        f"and end those tokens at once, run `conclave delete {TOKEN_PATH}{BATCH_KEYS}`."
    )


def _batch_ttls_seconds(run: Import) -> Iterator[int]:
    """Yield the maximum lifetime of a batch token for each issuer: auth mounts, and OIDC clients for their access tokens."""
    yield SOURCE_TTL_SECONDS_MAX
    for namespace in run.namespaces.values():
        yield from (each.mount.max_lease_ttl_seconds for each in namespace.mounts.values() if each.record.is_auth)
        skipped = (entry for entry in namespace.skipped_mounts.values() if entry.get("table") == "auth")
        yield from (entry.child("config").seconds("max_lease_ttl") for entry in skipped)
        if identity := namespace.mounts.get(IDENTITY_PATH):
            clients = identity.source.records("oidc_provider/client/")
            yield from (client.seconds("access_token_ttl") for _, client in clients)
