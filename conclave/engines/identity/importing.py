"""Imports the identities of Vault or OpenBao (the *source*), with their ids: entities, groups, aliases, login MFA, and OIDC.

The source stores entities and groups as protobuf messages, many of them in each *bucket*, a record that may be compressed.
`message` declares the fields that are needed here, each with its number and its type. Everything is saved through the same
stores as a write to the API, so it gets the same indexes and limits. The time of that write is the object's last change.

`with ctx.item(path, kind)` surrounds the import of one object, and counts it under `kind` unless that is empty. If the object
cannot be converted, the block undoes its writes, reports it as skipped, and swallows the error (`importing/context.py`).
"""

from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Any, Final, override

import cramjam
import jwt
from msgspec import structs

from conclave.core.identity.alias_names import UNDECIDED, ignores_case, is_undecided
from conclave.core.identity.attributes import ENTRIES_MAX, Alias
from conclave.core.identity.entities import Entity, Identities
from conclave.core.identity.groups import EXTERNAL, INTERNAL, Group
from conclave.core.identity.mfa import TOTP, Authenticator, Enforcement, Method
from conclave.core.state.view import AREA_IDENTITY
from conclave.engines.identity.oidc import records as oidc
from conclave.engines.identity.oidc.claims import checked_template
from conclave.engines.identity.oidc.discovery import ISSUER_RECORD
from conclave.engines.identity.oidc.keys import save_key
from conclave.importing.context import MountImport, core_import
from conclave.sdk.crypto import new_uuid
from conclave.sdk.formats import NANOSECONDS
from conclave.sdk.importing import ImportContext, Importer, Record, Timestamp, message, nanoseconds_of
from conclave.sdk.key_pairs import KeyPair, RetiredKey, new_pair, pair_of
from conclave.sdk.names import ROOT_NAME
from conclave.sdk.totp import STORED_ALGORITHMS, CodeKey, secret_of

_Item: Final = message("Item", id=(1, str), packed=(2, message("Any", content=(2, bytes))))
_Bucket: Final = message("Bucket", items=(2, [_Item]))
_Alias: Final = message(
    "Alias",
    id=(1, str),
    mount_accessor=(4, str),
    metadata=(6, {str: str}),
    name=(7, str),
    created=(8, Timestamp),
    updated=(9, Timestamp),
    merged_from_ids=(10, [str]),
    custom_metadata=(12, {str: str}),
    external_id=(16, str),
    issuer=(17, str),
)
_LocalAliases: Final = message("LocalAliases", aliases=(1, [_Alias]))
_Totp: Final = message(
    "Totp",
    issuer=(1, str),
    period=(2, int),
    algorithm=(3, int),
    digits=(4, int),
    skew=(5, int),
    key_size=(6, int),
    qr_size=(7, int),
    max_validation_attempts=(8, int),
)
_TotpSecret: Final = message("TotpSecret", period=(2, int), algorithm=(3, int), digits=(4, int))
_Entity: Final = message(
    "Entity",
    aliases=(1, [_Alias]),
    id=(2, str),
    name=(3, str),
    metadata=(4, {str: str}),
    created=(5, Timestamp),
    updated=(6, Timestamp),
    merged_entity_ids=(7, [str]),
    policies=(8, [str]),
    mfa_secrets=(10, {str: message("Secret", totp=(2, _TotpSecret))}),
    disabled=(11, bool),
)
_Group: Final = message(
    "Group",
    id=(1, str),
    name=(2, str),
    policies=(3, [str]),
    parent_group_ids=(4, [str]),
    member_entity_ids=(5, [str]),
    metadata=(6, {str: str}),
    created=(7, Timestamp),
    updated=(8, Timestamp),
    modify_index=(9, int),
    alias=(11, _Alias),
    type=(12, str),
)
_Method: Final = message("Method", type=(1, str), name=(2, str), id=(3, str), totp=(6, _Totp), namespace_id=(10, str))
_Enforcement: Final = message(
    "Enforcement",
    name=(1, str),
    namespace_id=(2, str),
    method_ids=(3, [str]),
    accessors=(4, [str]),
    types=(5, [str]),
    group_ids=(6, [str]),
    entity_ids=(7, [str]),
    id=(8, str),
)

_ENTITIES: Final = "packer/buckets/"
_GROUPS: Final = "packer/group/buckets/"
_LOCAL_ALIASES: Final = "packer/local-aliases/buckets/"


class IdentityImporter(Importer):
    known_paths = (_ENTITIES, _GROUPS, _LOCAL_ALIASES, "casesensitivity", "oidc_provider/", "oidc_tokens/")

    @override
    def import_records(self, ctx: ImportContext) -> None:
        # This is the same context, with access to the namespace's whole state, which the SDK hides from importers.
        mount = core_import(ctx)
        # The order matters. A group keeps only members that are already imported. `_note_exact_names` looks for imported
        # aliases, and an inherited enforcement is copied if it names an imported entity or group.
        _import_mfa_methods(mount)
        _import_entities(mount)
        _import_groups(mount)
        _note_exact_names(mount)
        _import_enforcements(mount)
        _import_identity_tokens(ctx)
        _import_providers(ctx)


def _identities(ctx: MountImport, changed: Any = None) -> Identities:
    """Return the store, whose writes get the time `changed`, or now."""
    changed_ns = ctx.wall_ns if changed is None else nanoseconds_of(changed)
    return Identities(ctx.view.area(AREA_IDENTITY), ctx.random, changed_ns, partial(ignores_case, ctx.view))


def _items(ctx: MountImport, directory: str) -> Iterator[tuple[str, bytes]]:
    """Yield the id and the message of each item in some buckets."""
    for _, stored in ctx.source.items(directory):
        # A leading "S" marks a bucket that is compressed with Snappy.
        bucket = bytes(cramjam.snappy.decompress(stored[1:])) if stored.startswith(b"S") else stored
        yield from ((item.id, item.packed.content) for item in _Bucket.FromString(bucket).items)


# -- entities and groups --


def _import_entities(ctx: MountImport) -> None:
    for entity_id, content in _items(ctx, _ENTITIES):
        with ctx.item(f"entity/id/{entity_id}", "entities"):
            found = _Entity.FromString(content)
            entity = Entity(
                found.id,
                found.name,
                nanoseconds_of(found.created),
                nanoseconds_of(found.updated),
                policies=list(found.policies),
                metadata=dict(found.metadata) or None,
                is_disabled=found.disabled,
                alias_ids=[alias.id for alias in found.aliases],
                merged_entity_ids=list(found.merged_entity_ids),
            )
            store = _identities(ctx, found.updated)
            store.save_entity(entity)
            # The tokens of the merged entities now belong to this one.
            store.redirect(entity.merged_entity_ids, entity.id)
            _import_aliases(ctx, entity.id, found.aliases)
            _import_authenticators(ctx, found)
    # The source keeps *local* aliases in buckets of their own, by the entity's id. An item there with another id is one of
    # Vault's notes for its replication.
    for entity_id, content in _items(ctx, _LOCAL_ALIASES):
        if _identities(ctx).entity(entity_id):
            _import_aliases(ctx, entity_id, _LocalAliases.FromString(content).aliases)


def _import_aliases(ctx: MountImport, entity_id: str, aliases: Any) -> None:
    for found in aliases:
        if _identities(ctx).alias(found.id) is None:  # A local alias may also be in its entity's record.
            with ctx.item(f"entity-alias/id/{found.id}", "entity_aliases"):
                _identities(ctx, found.updated).save_alias(_alias_of(found, entity_id))


def _alias_of(found: Any, owner_id: str) -> Alias:
    return Alias(
        found.id,
        found.name,
        found.mount_accessor,
        owner_id,
        nanoseconds_of(found.created),
        nanoseconds_of(found.updated),
        metadata=dict(found.metadata) or None,
        custom_metadata=dict(found.custom_metadata) or None,
        merged_from_ids=list(found.merged_from_ids),
        external_id=found.external_id,
        issuer=found.issuer,
    )


def _import_groups(ctx: MountImport) -> None:
    """Save all groups, and then those with subgroups again: in the source, a group names its parents."""
    groups = _identities(ctx).groups
    groups.index.begin_if_empty()  # Without earlier groups, the index of members is complete from the start.
    subgroups: defaultdict[str, list[str]] = defaultdict(list)
    for group_id, content in _items(ctx, _GROUPS):
        with ctx.item(f"group/id/{group_id}", "groups"):
            found = _Group.FromString(content)
            _import_group(ctx, found)
            for parent_id in dict.fromkeys(found.parent_group_ids):
                subgroups[parent_id].append(found.id)
    for parent_id, member_ids in subgroups.items():
        with ctx.item(f"group/id/{parent_id}/member_group_ids"):
            if parent := groups.find(parent_id):
                # Saving adds one to `modify_index`, which must stay that of the source.
                changed = structs.replace(parent, member_group_ids=member_ids, modify_index=parent.modify_index - 1)
                # The store gets the group's own `updated_ns` as its time, so that this second save does not change it.
                Identities(ctx.view.area(AREA_IDENTITY), ctx.random, parent.updated_ns).groups.save(changed)
            else:
                _note_lost_members(ctx, parent_id, member_ids)


def _import_group(ctx: MountImport, found: Any) -> None:
    store = _identities(ctx, found.updated)
    listed_ids = dict.fromkeys(found.member_entity_ids)
    members = [entity_id for entity_id in listed_ids if store.entity(entity_id)]
    # The members of an external or a large group are kept in an index, instead of in the group's record.
    is_indexed = found.type == EXTERNAL or len(members) > ENTRIES_MAX
    group = store.groups.save(
        Group(
            found.id,
            found.name,
            nanoseconds_of(found.created),
            nanoseconds_of(found.updated),
            type=found.type or INTERNAL,
            policies=list(found.policies),
            metadata=dict(found.metadata) or None,
            member_entity_ids=[] if is_indexed else members,
            modify_index=found.modify_index - 1,  # saving adds one
        )
    )
    if is_indexed:
        store.groups.add_entities(group.id, members)
    if len(members) < len(listed_ids):
        _note_lost_members(ctx, group.id, sorted(listed_ids.keys() - members))
    if found.alias.id:
        with ctx.item(f"group-alias/id/{found.alias.id}", "group_aliases"):
            aliases = _identities(ctx, found.alias.updated).group_aliases
            aliases.save(_alias_of(found.alias, group.id), group)


def _note_exact_names(ctx: MountImport) -> None:
    """Report the auth mounts at which the source has ignored the case of alias names, while Conclave does not."""
    store = _identities(ctx)
    mounts = [each.record for each in ctx.namespace.mounts.values() if each.record.is_auth]
    paths = sorted(each.path for each in mounts if is_undecided(ctx.view, each) and store.has_aliases_at(each.accessor))
    if paths:
        reason, _, remedy = UNDECIDED.partition("; ")
        ctx.note("entity-alias", f"at {', '.join(paths)}, {reason}", remedy)


def _note_lost_members(ctx: MountImport, group_id: str, member_ids: list[str]) -> None:
    reason = (
        f"these are no longer its members, because one side is missing or in another namespace: {', '.join(member_ids)}"
    )
    ctx.note(f"group/id/{group_id}", reason, "give them the group's policies in another way, also those with deny")


# -- login MFA --


def _mfa_records(ctx: MountImport, directory: str, kind: Any) -> Iterator[Any]:
    """Yield the methods or enforcements of this namespace and of those above it."""
    namespace = ctx.view.namespace
    for namespace_id in (*namespace.ancestors, namespace.id):
        for _, stored in ctx.run.namespaces[namespace_id].source.items(f"sys/login-mfa/{directory}/"):
            found = kind.FromString(stored)
            if namespace.is_within(_namespace_id_of(found)):
                yield found


def _namespace_id_of(mfa_record: Any) -> str:
    """Return the id of a record's namespace, which is empty for the root namespace."""
    return "" if mfa_record.namespace_id == ROOT_NAME else str(mfa_record.namespace_id)


def _is_inherited(ctx: MountImport, mfa_record: Any) -> bool:
    return _namespace_id_of(mfa_record) != ctx.view.namespace.id


def _import_mfa_methods(ctx: MountImport) -> None:
    for found in _mfa_records(ctx, "method", _Method):
        if _is_inherited(ctx, found):  # It is from a namespace above; `_import_enforcements` copies it if it is needed.
            continue
        path = f"mfa/method/{found.type}/{found.id}"
        with ctx.item(path, "mfa_methods" if found.type == TOTP else ""):
            _identities(ctx).mfa.set_method(found.id, _method_of(found))
        if found.type != TOTP:
            reason = f"Conclave has no MFA with {found.type}; a TOTP method with its id blocks the logins that need it"
            ctx.skip(path, reason, "set up the users' authenticators for that id")


def _method_of(found: Any) -> Method:
    """Return a method. One of another type becomes a TOTP method without authenticators, which admits nobody."""
    totp = found.totp
    if found.type != TOTP:
        return Method(found.id, found.name, issuer="Conclave")
    defaults = Method(id="")
    return Method(
        found.id,
        found.name,
        issuer=totp.issuer,
        period_seconds=totp.period,
        key_size=totp.key_size,
        qr_size=totp.qr_size,
        algorithm=STORED_ALGORITHMS[totp.algorithm],
        digits=totp.digits,
        skew=totp.skew,
        max_validation_attempts=totp.max_validation_attempts or defaults.max_validation_attempts,
    )


def _import_authenticators(ctx: MountImport, entity: Any) -> None:
    """Import an entity's TOTP keys.

    A key may be for a method of a namespace above. It takes effect when `_import_enforcements` copies that method here.
    """
    authenticators = {}
    for method_id, secret in entity.mfa_secrets.items():
        path = f"sys/mfa/totpkeys/{method_id}/{entity.id}"
        # The entity has only the key's settings. The key is a record in the namespace's area, or at the top of the snapshot.
        if stored := ctx.namespace.source.record(path) or ctx.run.source.record(path):
            totp = secret.totp
            key = CodeKey(secret_of(stored.text("key")), STORED_ALGORITHMS[totp.algorithm], totp.digits, totp.period)
            authenticators[method_id] = Authenticator(key)
    if authenticators:
        _identities(ctx).mfa.set_authenticators(entity.id, authenticators)


def _import_enforcements(ctx: MountImport) -> None:
    """Import the enforcements, which say which logins need a second factor.

    In the source, an enforcement also applies in the namespaces below its own. In Conclave it does not, so each namespace
    gets a copy of the *inherited* ones that can match there, and of their methods.

    This uses no `ctx.item`, so a failure ends the import. A skipped enforcement would admit logins without a second factor.
    """
    store = _identities(ctx)
    methods = {found.id: _method_of(found) for found in _mfa_records(ctx, "method", _Method)}
    for found in _mfa_records(ctx, "enforcement", _Enforcement):
        is_inherited = _is_inherited(ctx, found)
        if is_inherited and not _applies_here(ctx, found):
            continue
        name = f"{found.name}-{found.namespace_id}" if is_inherited else found.name
        # Add the methods that this namespace lacks: a copy of an inherited one, or a TOTP method for an unknown id.
        for method_id in set(found.method_ids) - store.mfa.methods().keys():
            method = methods.get(method_id) or Method(method_id, issuer="Conclave")
            store.mfa.set_method(method_id, method)
        enforcement = Enforcement(
            found.id,
            mfa_method_ids=list(found.method_ids),
            auth_method_accessors=list(found.accessors),
            auth_method_types=list(found.types),
            identity_entity_ids=list(found.entity_ids),
            identity_group_ids=list(found.group_ids),
        )
        store.mfa.set_enforcement(name, enforcement)
        ctx.run.report.counts["mfa_enforcements"] += 0 if is_inherited else 1
        if is_inherited:
            reason = "this is a copy of an enforcement in a namespace above, because Conclave's do not reach down"
            ctx.note(f"mfa/login-enforcement/{name}", reason, "make later changes in both places")


def _applies_here(ctx: MountImport, enforcement: Any) -> bool:
    """Whether an enforcement of a namespace above can match a login in this one."""
    store = _identities(ctx)
    mounts = [each.record for each in ctx.namespace.mounts.values() if each.record.is_auth]
    return (
        any(mount.type in enforcement.types or mount.accessor in enforcement.accessors for mount in mounts)
        or any(map(store.entity, enforcement.entity_ids))
        or any(map(store.groups.head, enforcement.group_ids))
    )


# -- OIDC --


def _import_identity_tokens(ctx: ImportContext) -> None:
    if config := ctx.source.record("oidc_tokens/config/"):
        with ctx.item("oidc/config", "", config):
            ctx.storage.put(ISSUER_RECORD, config.text("issuer").encode())
    for name, record in ctx.source.records("oidc_tokens/named_keys/"):
        with ctx.item(f"oidc/key/{name}", "oidc_keys", record):
            save_key(ctx, _key_of(ctx, name, record))
    for name, record in ctx.source.records("oidc_tokens/roles/"):
        with ctx.item(f"oidc/role/{name}", "oidc_roles", record):
            template = checked_template(record.text("template"))
            role = oidc.Role(name, record.text("client_id"), record.text("key"), template, record.seconds("token_ttl"))
            role.save(ctx)


def _key_of(ctx: ImportContext, name: str, record: Record) -> oidc.Key:
    algorithm = record.text("signing_algorithm")
    period_seconds = record.seconds("rotation_period")
    pairs = [_pair_of(jwk) for jwk in (record.text_map("signing_key"), record.text_map("next_signing_key")) if jwk]
    while len(pairs) < oidc.PAIRS_PER_KEY:  # An unused or old key lacks one pair or both.
        pairs.append(new_pair(algorithm, new_uuid(ctx.random)))
    # The source's key ring can also list the current pairs. Only its other, unexpired keys are kept for verification.
    retired = []
    for entry in map(Record, record.get("key_ring") or ()):
        key_id = entry.text("key_id")
        expires_ns = ctx.from_wall(entry.time_ns("expire_at"))
        public = ctx.source.record(f"oidc_tokens/public_keys/{key_id}")
        if not public or expires_ns <= ctx.now_ns:
            continue
        is_retired = all(pair.jwk["kid"] != key_id for pair in pairs)
        if is_retired:
            retired.append(RetiredKey(dict(public.fields), expires_ns))
    return oidc.Key(
        name,
        algorithm,
        period_seconds,
        verification_ttl_seconds=record.seconds("verification_ttl"),
        allowed_client_ids=record.texts("allowed_client_ids"),
        pairs=pairs,
        retired=retired[::-1],  # Conclave has the newest first.
        # The source stores the time of the next rotation, and Conclave that of the last one.
        rotated_ns=max(0, ctx.from_wall(record.time_ns("next_rotation")) - period_seconds * NANOSECONDS),
    )


def _pair_of(private_jwk: dict[str, str]) -> KeyPair:
    try:
        return pair_of(jwt.PyJWK(private_jwk).key, private_jwk["alg"], private_jwk["kid"])
    except jwt.PyJWTError:
        raise ValueError("not a private key") from None


def _import_providers(ctx: ImportContext) -> None:
    source = ctx.source.below("oidc_provider/")
    for name, record in source.records("scope/"):
        with ctx.item(f"oidc/scope/{name}", "oidc_scopes", record):
            oidc.Scope(name, checked_template(record.text("template")), record.text("description")).save(ctx)
    for name, record in source.records("assignment/"):
        with ctx.item(f"oidc/assignment/{name}", "", record):
            oidc.Assignment(name, record.texts("entity_ids"), record.texts("group_ids")).save(ctx)
    for name, record in source.records("client/"):
        with ctx.item(f"oidc/client/{name}", "oidc_clients", record):
            _client_of(name, record).save(ctx)
    for name, record in source.records("provider/"):
        with ctx.item(f"oidc/provider/{name}", "oidc_providers", record):
            scopes = [scope for scope in record.texts("scopes_supported") if oidc.Scope.find(ctx, scope)]
            oidc.Provider(name, record.text("issuer"), record.texts("allowed_client_ids"), scopes).save(ctx)


def _client_of(name: str, record: Record) -> oidc.Client:
    record.ignore("name", "namespace_id")
    return oidc.Client(
        name,
        record.text("client_id"),
        record.text("client_secret"),
        (oidc.CONFIDENTIAL, oidc.PUBLIC)[record.integer("type")],  # The source stores these as 0 and 1.
        record.text("key"),
        record.texts("redirect_uris"),
        record.texts("assignments"),
        record.seconds("id_token_ttl"),
        record.seconds("access_token_ttl"),
        authorization_code=record.get("authorization_code") is not False,  # Vault has no other grant
        client_credentials=record.flag("client_credentials"),
    )
