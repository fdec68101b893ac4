"""Copies entities, groups, their aliases and login MFA from a running server (the *source*) to Conclave (the *target*).

The objects get new ids, so they are matched by name. `Copier.new_ids` maps the source's ids and accessors to the target's,
and `Copier.put` translates the ids in an object with it. So an object is copied after those that it refers to.

Each object has an outcome, a `Copied` (`objects.py`). Its `result` stays empty if the object is left out, and `stored` is
the target's object. Login MFA has *methods*, such as TOTP, and *enforcements*, which say whose logins need which methods.
"""

from collections.abc import Sequence
from graphlib import TopologicalSorter
from typing import Final

from msgspec import structs

from conclave.copying.remote import Refused, Remote
from conclave.engines.identity.engine import Identity
from conclave.importing.values import is_same
from conclave.migration.live.kinds import Fields, Kind, declared_kinds
from conclave.migration.live.objects import BY_HAND, CONFLICT_REMEDY, Copied, Copier

_MEMBERSHIPS: Final = ("direct_group_ids", "group_ids", "inherited_group_ids", "parent_group_ids")
# The fields in a read that describe an entity or a group, and do not configure it.
_DESCRIBED: Final = frozenset(
    {"id", "alias", "aliases", "merged_entity_ids", "mfa_secrets", "modify_index", *_MEMBERSHIPS}
)
_MEMBERS: Final = ("member_entity_ids", "member_group_ids")


def _read_group(remote: Remote, path: str) -> Fields | None:
    group = remote.fields(path)
    if group and group.get("type") == "external":  # Logins decide about its members.
        group["member_entity_ids"] = None
    return group


def _read_method(remote: Remote, path: str) -> Fields | None:
    """Return the TOTP method whose name ends a path. The API reads methods only by their ids, so this searches them all."""
    folder, _, name = path.rpartition("/")
    methods = (remote.fields(f"{folder}/{each}") for each in remote.names(f"{folder}/"))
    return next((method for method in methods if method and method.get("name") == name), None)


# The consequences that the report names if an entity or a group, or an enforcement, is left out.
_NO_IDENTITY: Final = "Logins lack its policies, also their denials; a disabled entity can log in again."
_NO_MFA: Final = "Roles and users stay behind, so that no login loses its second factor."
_KINDS: Final = declared_kinds(Identity)
_ENTITY: Final = structs.replace(_KINDS["entity/name"], name="entities", described=_DESCRIBED, consequence=_NO_IDENTITY)
_GROUP: Final = structs.replace(
    _KINDS["group/name"], name="groups", described=_DESCRIBED, read=_read_group, consequence=_NO_IDENTITY
)
_METHOD: Final = structs.replace(_KINDS["mfa/method/totp"], name="mfa_methods", described=frozenset({"type"}))
_ENFORCEMENT: Final = structs.replace(_KINDS["mfa/login-enforcement"], name="mfa_enforcements", consequence=_NO_MFA)


def copy_entities(copier: Copier, namespace: str) -> None:
    folder = f"{namespace}identity/entity/id/"

    def copy(entity_id: str) -> Copied:
        outcome = Copied(folder + entity_id)
        entity = copier.fetch(_ENTITY, outcome)
        return outcome if entity is None else _copy_identity(copier, namespace, _ENTITY, entity)

    for outcome in copier.each(folder, copy, copier.names(folder, _NO_IDENTITY)):
        copier.record(outcome, _ENTITY.name)


def copy_groups(copier: Copier, namespaces: Sequence[str]) -> None:
    """Copy the groups of all namespaces, each after its members."""
    groups = _fetch_groups(copier, namespaces)
    members = {group_id: group.get("member_group_ids") or () for group_id, (_, group) in groups.items()}
    # The sorter also yields the member groups that could not be read, which `groups` lacks.
    ordered_ids = [each for each in TopologicalSorter(members).static_order() if each in groups]
    for done, group_id in enumerate(ordered_ids):
        namespace, group = groups[group_id]
        copier.record(_copy_group(copier, namespace, group), _GROUP.name)
        copier.show_progress("Copying groups", done, len(groups))


def _fetch_groups(copier: Copier, namespaces: Sequence[str]) -> dict[str, tuple[str, Fields]]:
    """Return the namespace and the fields of each group of the source, by its id."""
    groups: dict[str, tuple[str, Fields]] = {}
    for namespace in namespaces:
        folder = f"{namespace}identity/group/id/"
        for group_id in copier.names(folder, _NO_IDENTITY):
            outcome = Copied(folder + group_id)
            if group := copier.fetch(_GROUP, outcome):
                groups[group_id] = namespace, group
            # This reports only a failed read. A group that was read gets another outcome when it is copied.
            copier.record(outcome, _GROUP.name)
    return groups


def _copy_group(copier: Copier, namespace: str, group: Fields) -> Copied:
    """Copy a group with those of its members that are copied."""
    fields = dict(group)
    lost_count = 0
    for name in _MEMBERS:
        if members := group.get(name):
            fields[name] = _copied_ids(copier, members)
            lost_count += len(members) - len(fields[name])
    outcome = _copy_identity(copier, namespace, _GROUP, fields)
    # `skip` only reports what is missing. Unlike `fail`, it keeps the `result`, so the group still counts as copied.
    if lost_count:
        outcome.skip(f"Members that are not copied are missing from it: {lost_count}.", "Add them when they exist.")
    return outcome


def _copied_ids(copier: Copier, source_ids: Sequence[str]) -> list[str]:
    """Return those ids of the source whose objects have an id on the target."""
    return [each for each in source_ids if each in copier.new_ids]


def _copy_identity(copier: Copier, namespace: str, kind: Kind, fields: Fields) -> Copied:
    """Copy an entity or a group with its aliases, and note its new id."""
    outcome = Copied(f"{namespace}identity/{kind.path}/{fields['name']}")
    copier.put(kind, fields, outcome)
    stored = outcome.stored or {}
    source_aliases = {(copier.new_ids.get(each["mount_accessor"]), each["name"]) for each in _aliases(fields)}
    # Only an object in `new_ids` becomes a member of the copied groups. If the target has a different entity or group of this
    # name, `result` is empty. That may be somebody else, so it gets the memberships only if both have an alias in common.
    if outcome.result or any((each["mount_accessor"], each["name"]) in source_aliases for each in _aliases(stored)):
        copier.new_ids[fields["id"]] = (stored or fields)["id"]  # In a dry run, the source's id stands in.
    if not outcome.result:  # It is left out.
        return outcome
    for alias in _aliases(fields):
        try:
            _copy_alias(copier, f"{namespace}identity/", kind.path.removesuffix("/name"), alias, outcome)
        except Refused as error:
            # The command fails, but the entity or group is copied. `fail` would count it as left out.
            outcome.is_failure = True
            outcome.skip(f"An alias is left out: the target refuses {error}", error.remedy(BY_HAND))
    return outcome


def _aliases(fields: Fields) -> list[Fields]:
    """Return the `aliases` of an entity, or the one `alias` of a group."""
    aliases = fields.get("aliases") or [fields.get("alias")]
    return [each for each in aliases if each]


def _copy_alias(copier: Copier, mount: str, owner: str, alias: Fields, outcome: Copied) -> None:
    """Add an alias to the object that `outcome` has stored.

    `mount` is the path of `identity/` in its namespace, and `owner` is "entity" or "group".
    """
    accessor = copier.new_ids.get(alias["mount_accessor"])
    place = alias.get("mount_path") or alias["mount_accessor"]
    if accessor is None:
        outcome.skip(f"Its alias at {place} is left out, like that auth method.", "Add an alias at another method.")
        return
    if outcome.stored is None:
        return  # a dry run
    wanted = {name: alias[name] for name in ("name", "custom_metadata", "external_id", "issuer") if alias.get(name)}
    found = _competing_alias(outcome.stored, owner, accessor)
    if found is None:
        if copier.is_dry_run:
            return
        # A write would take the alias away from another owner.
        lookup = {"alias_name": alias["name"], "alias_mount_accessor": accessor}
        has_owner = bool(copier.target.write(f"{mount}lookup/{owner}", lookup).get("data"))
        if not has_owner:
            body = wanted | {"mount_accessor": accessor, "canonical_id": outcome.stored["id"]}
            found = _create_alias(copier, f"{mount}{owner}-alias", body, outcome)
    # `found` is the competing alias or the new one. It is None if the alias has another owner.
    if not _is_wanted_alias(found, accessor, wanted):
        outcome.is_failure = True
        outcome.skip(f"Its alias at {place} is different on the target, or has another owner.", CONFLICT_REMEDY)


def _competing_alias(stored: Fields, owner: str, accessor: str) -> Fields | None:
    """Return the stored alias that leaves no room for a new one.

    A group can have only one alias, and an entity one for each auth method.
    """
    for alias in _aliases(stored):
        if owner == "group" or alias["mount_accessor"] == accessor:
            return alias
    return None


def _create_alias(copier: Copier, path: str, body: Fields, outcome: Copied) -> Fields | None:
    """Write an alias, and return it as its owner on the target then has it."""
    copier.target.write(path, body)
    if outcome.result == "unchanged":
        outcome.result = "updated"
    stored = _aliases(copier.target.fields(outcome.path) or {})
    return next((each for each in stored if each["mount_accessor"] == body["mount_accessor"]), None)


def _is_wanted_alias(found: Fields | None, accessor: str, wanted: Fields) -> bool:
    if not found or found["mount_accessor"] != accessor:
        return False
    return all(is_same(wanted[name], found.get(name)) for name in wanted)


def copy_mfa(copier: Copier, namespace: str) -> bool:
    """Copy the methods and enforcements of login MFA; return False if the target lacks an enforcement."""
    folder = f"{namespace}identity/mfa/method/"
    for method_id in copier.names(folder):
        outcome = Copied(folder + method_id)
        if method := copier.fetch(_METHOD, outcome):
            _copy_method(copier, f"{folder}totp", method, outcome)
        copier.record(outcome, _METHOD.name)
    # A refused listing returns no names, and only adds to the report. It may hide an enforcement.
    skipped_count = len(copier.report.skipped)
    folder = f"{namespace}identity/mfa/login-enforcement/"
    names = copier.names(folder, _NO_MFA)
    is_enforced = len(copier.report.skipped) == skipped_count
    for name in names:
        outcome = Copied(folder + name)
        if enforcement := copier.fetch(_ENFORCEMENT, outcome):
            _copy_enforcement(copier, namespace, enforcement, outcome)
        copier.record(outcome, _ENFORCEMENT.name)
        # The enforcement is not missing if it is copied, the target has its own, or a note says that it applies to nothing.
        is_enforced &= bool(outcome.result or outcome.stored or outcome.notes)
    return is_enforced


def _copy_method(copier: Copier, folder: str, method: Fields, outcome: Copied) -> None:
    """Copy an MFA method, without its users.

    Conclave has only TOTP, so a method of another type becomes a TOTP method, too. Logins that need it then fail, instead of
    passing without their second factor.
    """
    name = method.get("name") or f"imported-{method['id']}"
    is_totp = method.get("type") == "totp"
    fields: Fields = {}
    if is_totp:
        fields = {each.name: method[each.name] for each in _METHOD.fields if method.get(each.name) is not None}
    try:
        stored = _read_method(copier.target, f"{folder}/{name}")
        is_new = stored is None
        if is_new and not copier.is_dry_run:
            copier.target.write(folder, {"issuer": name} | fields | {"method_name": name})
            stored = _read_method(copier.target, f"{folder}/{name}")
    except Refused as error:
        outcome.fail(f"The target refuses {error}", error.remedy(BY_HAND))
        return
    copier.new_ids[method["id"]] = (stored or method)["id"]
    outcome.result = "created" if is_new else "unchanged"
    if stored:
        different = [each for each in fields if not is_same(fields[each], stored.get(each))]
        if different:
            outcome.fail(f"The target has it with other values for {', '.join(different)}.", CONFLICT_REMEDY)
    outcome.skip(
        f"{_why_without_users(method)}, so logins that need it fail.",
        f"Enrol its users in the target's TOTP method {name}.",
    )


def _why_without_users(method: Fields) -> str:
    if method.get("type") == "totp":
        return "The API does not return its users' secrets"
    return f"Conclave has only TOTP, not {method.get('type')}"


def _copy_enforcement(copier: Copier, namespace: str, enforcement: Fields, outcome: Copied) -> None:
    """Copy an enforcement for those of its subjects that are copied.

    It fails if an entity or group that may still exist on the source is not copied.
    """
    for name, owner in (("identity_entity_ids", "entity"), ("identity_group_ids", "group")):
        for source_id in enforcement.get(name) or ():
            is_copied = source_id in copier.new_ids
            if not is_copied and copier.may_exist(f"{namespace}identity/{owner}/id/{source_id}"):
                outcome.fail(f"It applies to the {owner} {source_id}, which is not copied.", "Resolve that first.")
                return
    subjects = ("auth_method_accessors", "identity_entity_ids", "identity_group_ids")
    kept = {name: _copied_ids(copier, enforcement.get(name) or ()) for name in subjects}
    applies_to_something = any(kept.values()) or bool(enforcement.get("auth_method_types"))
    if applies_to_something:
        copier.put(_ENFORCEMENT, enforcement | kept, outcome)
    else:
        outcome.note("It is left out, because it applies to nothing that the target has.")
