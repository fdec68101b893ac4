"""engines/identity/ through a whole server: entities, their aliases, and groups, by id and by name."""

from collections.abc import Iterator
from typing import Any

import pytest
from msgspec import UNSET

from conclave.sdk.engine import Auth, Response
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.support.fakes import data_of

BOTH = pytest.mark.parametrize("kind", ["entity", "group"])
"""What is the same for entities and for groups."""


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as fresh:
        yield fresh


def made(vault: Client, kind: str, name: str, **fields: object) -> str:
    """Make a record and return its id."""
    identifier = data_of(vault.write(f"identity/{kind}", {"name": name, **fields}))["id"]
    assert isinstance(identifier, str)
    return identifier


def accessor_of_tokens(vault: Client) -> str:
    accessor = vault.data("sys/auth")["token/"]["accessor"]
    assert isinstance(accessor, str)
    return accessor


@BOTH
def test_a_record_is_read_by_its_id_and_by_its_name_in_any_case(vault: Client, kind: str) -> None:
    identifier = made(vault, kind, "Ann", policies=[" B ", "a", ""], metadata={"team": "blue"})

    by_id = vault.data(f"identity/{kind}/id/{identifier}")

    assert (by_id["name"], by_id["policies"], by_id["metadata"]) == ("Ann", ["a", "b"], {"team": "blue"})
    assert vault.data(f"identity/{kind}/name/ann") == by_id


@BOTH
def test_a_record_without_a_name_gets_one(vault: Client, kind: str) -> None:
    assert data_of(vault.write(f"identity/{kind}"))["name"].startswith(f"{kind}_")


@BOTH
def test_what_a_change_does_not_name_stays(vault: Client, kind: str) -> None:
    identifier = made(vault, kind, "a", policies=["p"], metadata={"k": "v"})

    vault.write(f"identity/{kind}/id/{identifier}", {"name": "b"})
    vault.write(f"identity/{kind}", {"id": identifier, "policies": ["q"]})
    vault.write(f"identity/{kind}", {"name": "b", "metadata": {}})

    after = vault.data(f"identity/{kind}/name/b")
    assert (after["id"], after["policies"], after["metadata"]) == (identifier, ["q"], {})
    assert rejection(vault.read(f"identity/{kind}/name/a")) == "NotFound"


@BOTH
def test_a_name_in_the_path_goes_before_one_in_the_body(vault: Client, kind: str) -> None:
    vault.write(f"identity/{kind}/name/a", {"name": "b"})

    assert vault.keys(f"identity/{kind}/name") == ["a"]


@BOTH
@pytest.mark.parametrize("path", ["", "/id/none"])
def test_an_id_of_nothing_cannot_be_changed(vault: Client, kind: str, path: str) -> None:
    response = vault.write(f"identity/{kind}{path}", {"id": "none"})

    reason = {"entity": "entity not found from id", "group": "invalid group ID"}[kind]
    assert rejection(response) == f"InvalidRequest: {reason}"


@BOTH
@pytest.mark.parametrize("policy", ["root", "response-wrapping"])
def test_nobody_gets_a_policy_of_the_vaults_own(vault: Client, kind: str, policy: str) -> None:
    response = vault.write(f"identity/{kind}", {"policies": [f" {policy.capitalize()} "]})

    assert rejection(response) == f"InvalidRequest: policies cannot contain {policy}"


@BOTH
def test_a_name_may_hold_slashes_spaces_and_signs(vault: Client, kind: str) -> None:
    identifier = made(vault, kind, "team a/ann@example.org")

    assert vault.data(f"identity/{kind}/name/team a/ann@example.org")["id"] == identifier
    assert is_done(vault.delete(f"identity/{kind}/name/team a/ann@example.org"))
    assert rejection(vault.list(f"identity/{kind}/name")) == "NotFound"


@BOTH
@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"name": "n" * 513}, "a name has 1 to 512 characters"),
        ({"policies": [f"p{number}" for number in range(1001)]}, "at most 1000 policies can be given, not 1001"),
        ({"policies": ["p" * 513]}, "the name of a policy has at most 512 characters"),
        ({"metadata": {str(number): "" for number in range(1001)}}, "metadata has at most 1000 entries, not 1001"),
        ({"metadata": {"k": "é" * 32_768}}, "metadata has at most 65536 bytes, not 65537"),
    ],
)
def test_what_is_too_long_is_rejected(vault: Client, kind: str, fields: dict[str, object], reason: str) -> None:
    assert rejection(vault.write(f"identity/{kind}", fields)) == f"InvalidRequest: {reason}"


@BOTH
def test_names_are_listed_in_order_and_ids_with_what_is_known(vault: Client, kind: str) -> None:
    ids = {made(vault, kind, name): name for name in ("b", "a")}

    assert vault.keys(f"identity/{kind}/name/") == ["a", "b"]
    listed = data_of(vault.list(f"identity/{kind}/id"))
    assert listed["keys"] == sorted(ids)
    assert {each: info["name"] for each, info in listed["key_info"].items()} == ids


@BOTH
@pytest.mark.parametrize("path", ["id", "name"])
def test_nothing_is_listed_as_not_found(vault: Client, kind: str, path: str) -> None:
    assert rejection(vault.list(f"identity/{kind}/{path}")) == "NotFound"


@BOTH
@pytest.mark.parametrize("by", ["id", "name"])
def test_a_record_is_deleted_for_good_and_once_more_without_complaint(vault: Client, kind: str, by: str) -> None:
    called = {"id": made(vault, kind, "a"), "name": "a"}
    path = f"identity/{kind}/{by}/{called[by]}"

    assert is_done(vault.delete(path))
    assert is_done(vault.delete(path))

    assert rejection(vault.read(path)) == "NotFound"


@BOTH
def test_a_lookup_finds_by_id_and_by_name_and_nothing_is_no_error(vault: Client, kind: str) -> None:
    identifier = made(vault, kind, "a")
    shown = vault.data(f"identity/{kind}/id/{identifier}")

    assert data_of(vault.write(f"identity/lookup/{kind}", {"id": identifier})) == shown
    assert data_of(vault.write(f"identity/lookup/{kind}", {"name": "a"})) == shown
    assert is_done(vault.write(f"identity/lookup/{kind}", {"name": "b"}))
    assert rejection(vault.write(f"identity/lookup/{kind}", {})) == "InvalidRequest: query parameter not supplied"


def test_a_change_of_an_entity_is_answered_with_nothing_and_one_of_a_group_with_its_id(vault: Client) -> None:
    entity, group = made(vault, "entity", "a"), made(vault, "group", "a")

    assert is_done(vault.write(f"identity/entity/id/{entity}", {"disabled": True}))
    assert vault.write(f"identity/group/id/{group}", {}) == Response()


def test_an_entity_is_found_by_its_alias(vault: Client) -> None:
    entity, accessor = made(vault, "entity", "a"), accessor_of_tokens(vault)
    alias = {"name": "al", "canonical_id": entity, "mount_accessor": accessor}
    alias_id = data_of(vault.write("identity/entity-alias", alias))["id"]

    by_name = vault.write("identity/lookup/entity", {"alias_name": "al", "alias_mount_accessor": accessor})

    assert data_of(by_name)["id"] == entity
    assert data_of(vault.write("identity/lookup/entity", {"alias_id": alias_id}))["id"] == entity
    assert rejection(vault.write("identity/lookup/entity", {"alias_name": "al"})) == (
        "InvalidRequest: 'alias_mount_accessor' must be supplied with 'alias_name'"
    )


def test_an_alias_keeps_its_id_and_its_metadata_when_it_is_renamed(vault: Client) -> None:
    accessor = accessor_of_tokens(vault)
    alias = {"name": "al", "mount_accessor": accessor, "custom_metadata": {"k": "v"}}
    ids = data_of(vault.write("identity/entity-alias", alias))
    path = f"identity/entity-alias/id/{ids['id']}"

    assert data_of(vault.write(path, {"name": "bo"})) == ids

    shown = {"name": "bo", "custom_metadata": {"k": "v"}, "canonical_id": ids["canonical_id"]}
    place = {"mount_accessor": accessor, "mount_path": "auth/token/", "mount_type": "token"}
    assert vault.data(path).items() >= {**shown, **place}.items()
    assert vault.keys("identity/entity-alias/id") == [ids["id"]]
    assert [each["name"] for each in vault.data(f"identity/entity/id/{ids['canonical_id']}")["aliases"]] == ["bo"]


def test_an_alias_is_removed_and_its_entity_stays(vault: Client) -> None:
    ids = data_of(vault.write("identity/entity-alias", {"name": "al", "mount_accessor": accessor_of_tokens(vault)}))

    assert is_done(vault.delete(f"identity/entity-alias/id/{ids['id']}"))

    assert rejection(vault.read(f"identity/entity-alias/id/{ids['id']}")) == "NotFound"
    assert vault.data(f"identity/entity/id/{ids['canonical_id']}")["aliases"] == []


def test_an_alias_moves_to_another_entity_that_has_none_at_its_mount(vault: Client) -> None:
    accessor = accessor_of_tokens(vault)
    ids = data_of(vault.write("identity/entity-alias", {"name": "al", "mount_accessor": accessor}))
    other = made(vault, "entity", "other")

    moved = data_of(vault.write(f"identity/entity-alias/id/{ids['id']}", {"canonical_id": other}))

    assert moved == {"id": ids["id"], "canonical_id": other}
    assert vault.data(f"identity/entity/id/{ids['canonical_id']}")["aliases"] == []
    second = {"name": "bo", "mount_accessor": accessor, "canonical_id": other}
    assert rejection(vault.write("identity/entity-alias", second)) == (
        "InvalidRequest: Alias already exists for requested entity and mount accessor"
    )


def with_users(vault: Client, *names: str) -> str:
    """Make an auth mount with these users, each with a policy of the same name, and return its accessor."""
    vault.write("sys/auth/up", {"type": "userpass"})
    for name in names:
        vault.write(f"auth/up/users/{name}", {"password": "secret"})
        vault.write(f"sys/policies/acl/{name}", {"policy": f'path "of/{name}" {{ capabilities = ["read"] }}'})
    accessor = vault.data("sys/auth")["up/"]["accessor"]
    assert isinstance(accessor, str)
    return accessor


def logged_in(vault: Client, name: str) -> Auth:
    return auth_of(vault.write(f"auth/up/login/{name}", {"password": "secret"}))


def alias_id(vault: Client, entity_id: str) -> str:
    (alias,) = vault.data(f"identity/entity/id/{entity_id}")["aliases"]
    return str(alias["id"])


def test_no_change_of_an_alias_gives_anybody_the_rights_of_somebody_else(vault: Client) -> None:
    accessor = with_users(vault, "ann", "bob")
    ann, bob = logged_in(vault, "ann"), logged_in(vault, "bob")
    vault.write(f"identity/entity/id/{bob.entity_id}", {"policies": ["bob"]})
    taken = {"name": "Ann", "mount_accessor": accessor, "canonical_id": bob.entity_id}

    response = vault.write(f"identity/entity-alias/id/{alias_id(vault, bob.entity_id)}", taken)

    assert rejection(response) == "InvalidRequest: alias with combination of mount accessor and name already exists"
    assert logged_in(vault, "ann").entity_id == ann.entity_id
    assert logged_in(vault, "ann").identity_policies is UNSET
    assert logged_in(vault, "bob").identity_policies == ["bob"]


def test_a_user_is_found_by_an_alias_in_another_case(vault: Client) -> None:
    accessor = with_users(vault, "ann")
    entity = made(vault, "entity", "Ann Example", policies=["ann"])

    vault.write("identity/entity-alias", {"name": "Ann", "mount_accessor": accessor, "canonical_id": entity})

    assert logged_in(vault, "ann").entity_id == entity


def test_tokens_of_a_merged_entity_stand_for_the_one_that_stays(vault: Client) -> None:
    with_users(vault, "ann")
    token, kept = logged_in(vault, "ann"), made(vault, "entity", "kept", policies=["ann"])
    last = made(vault, "entity", "last")

    vault.write("identity/entity/merge", {"from_entity_ids": [token.entity_id], "to_entity_id": kept})

    assert vault.data("auth/token/lookup-self", token=token.client_token)["identity_policies"] == ["ann"]
    assert vault.data(f"identity/entity/id/{kept}", token=token.client_token)["name"] == "kept"
    assert logged_in(vault, "ann").entity_id == kept

    vault.write("identity/entity/merge", {"from_entity_ids": [kept], "to_entity_id": last})

    assert vault.data(f"identity/entity/id/{last}", token=token.client_token)["name"] == "last"
    assert vault.data(f"identity/entity/id/{last}")["merged_entity_ids"] == [token.entity_id, kept]
    assert is_done(vault.delete(f"identity/entity/id/{last}"))
    assert rejection(vault.read("auth/token/lookup-self", token=token.client_token)) == (
        "PermissionDenied: permission denied"
    )


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"name": "al"}, "'id' or 'mount_accessor' and 'name' must be provided"),
        ({"name": "al", "mount_accessor": "none"}, 'invalid mount accessor "none"'),
        ({"id": "none"}, "invalid alias ID provided"),
    ],
)
def test_an_alias_that_cannot_be_is_rejected(vault: Client, fields: dict[str, str], reason: str) -> None:
    assert rejection(vault.write("identity/entity-alias", fields)) == f"InvalidRequest: {reason}"


def test_a_merged_entity_leaves_its_aliases_and_groups_to_the_other_but_not_its_policies(vault: Client) -> None:
    gone, kept = made(vault, "entity", "gone", policies=["p"]), made(vault, "entity", "kept", policies=["q"])
    alias = {"name": "al", "canonical_id": gone, "mount_accessor": accessor_of_tokens(vault)}
    vault.write("identity/entity-alias", alias)
    group = made(vault, "group", "g", member_entity_ids=[gone])

    assert is_done(vault.write("identity/entity/merge", {"from_entity_ids": [gone], "to_entity_id": kept}))

    after = vault.data(f"identity/entity/id/{kept}")
    assert [(each["name"], each["merged_from_canonical_ids"]) for each in after["aliases"]] == [("al", [gone])]
    assert (after["policies"], after["direct_group_ids"], after["merged_entity_ids"]) == (["q"], [group], [gone])
    assert vault.data("identity/group/name/g")["member_entity_ids"] == [kept]
    assert rejection(vault.read(f"identity/entity/id/{gone}")) == "NotFound"


@pytest.mark.parametrize("chosen", ["ann", "bob"])
def test_of_two_aliases_at_one_mount_the_one_that_is_named_stays(vault: Client, chosen: str) -> None:
    with_users(vault, "ann", "bob")
    entities = {name: logged_in(vault, name).entity_id for name in ("ann", "bob")}
    aliases = {name: alias_id(vault, entity) for name, entity in entities.items()}
    both = {"from_entity_ids": [entities["ann"]], "to_entity_id": entities["bob"]}

    reason = rejection(vault.write("identity/entity/merge", both))
    assert reason.startswith(
        "InvalidRequest: both entities have aliases at the same mount accessor; give the ones to keep in 'conflicting"
    )
    assert all(identifier in reason for identifier in aliases.values())
    assert is_done(vault.write("identity/entity/merge", {**both, "conflicting_alias_ids_to_keep": [aliases[chosen]]}))

    assert alias_id(vault, entities["bob"]) == aliases[chosen]
    assert logged_in(vault, chosen).entity_id == entities["bob"]


@pytest.mark.parametrize(
    ("sources", "target", "reason"),
    [
        ([], "kept", "missing entity ids to merge from"),
        (["none"], "kept", "entity id to merge from is invalid"),
        (["kept"], "kept", "to_entity_id should not be present in from_entity_ids"),
        (["kept"], "none", "entity id to merge to is invalid"),
    ],
)
def test_entities_that_cannot_be_merged_are_rejected(
    vault: Client, sources: list[str], target: str, reason: str
) -> None:
    ids = {"kept": made(vault, "entity", "kept"), "none": "none"}
    body = {"from_entity_ids": [ids[each] for each in sources], "to_entity_id": ids[target]}

    assert rejection(vault.write("identity/entity/merge", body)) == f"InvalidRequest: {reason}"


def test_several_entities_are_deleted_at_once(vault: Client) -> None:
    ids = [made(vault, "entity", name) for name in ("a", "b")]

    assert is_done(vault.write("identity/entity/batch-delete", {"entity_ids": [*ids, "none"]}))

    assert rejection(vault.list("identity/entity/id")) == "NotFound"


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"type": "other"}, 'invalid group type "other"'),
        ({"type": "external", "member_entity_ids": ["e"]}, "member entities can't be set manually for external groups"),
    ],
)
def test_a_group_that_cannot_be_is_rejected(vault: Client, fields: dict[str, object], reason: str) -> None:
    assert rejection(vault.write("identity/group", fields)) == f"InvalidRequest: {reason}"


def test_the_type_of_a_group_stays(vault: Client) -> None:
    group = made(vault, "group", "g")

    assert rejection(vault.write(f"identity/group/id/{group}", {"type": "external"})) == (
        "InvalidRequest: group type cannot be changed"
    )


def test_a_group_in_a_group_counts_for_its_members(vault: Client) -> None:
    entity = made(vault, "entity", "e")
    inner = made(vault, "group", "inner", member_entity_ids=[entity])
    outer = made(vault, "group", "outer", member_group_ids=[inner])

    shown = vault.data(f"identity/entity/id/{entity}")

    assert (shown["direct_group_ids"], shown["inherited_group_ids"]) == ([inner], [outer])
    assert vault.data("identity/group/name/inner")["parent_group_ids"] == [outer]
    assert data_of(vault.list("identity/group/id"))["key_info"][inner] == {
        "name": "inner",
        "num_member_entities": 1,
        "num_parent_groups": 1,
    }
    assert isinstance(vault.delete(f"identity/group/id/{outer}"), Response)
    assert vault.data("identity/group/name/inner")["parent_group_ids"] is None


def group_alias(vault: Client, **fields: str) -> Any:
    accessor = vault.data("sys/auth")["token/"]["accessor"]
    return vault.write("identity/group-alias", {"name": "admins", "mount_accessor": accessor, **fields})


def test_a_group_of_an_outside_directory_has_an_alias_and_is_found_by_it(vault: Client) -> None:
    group = made(vault, "group", "outside", type="external")

    ids = data_of(group_alias(vault, canonical_id=group))

    path = f"identity/group-alias/id/{ids['id']}"
    shown = vault.data(f"identity/group/id/{group}")
    assert ids["canonical_id"] == group
    assert shown["alias"].items() >= {"id": ids["id"], "name": "admins", "mount_type": "token"}.items()
    assert (shown["member_entity_ids"], shown["member_group_ids"]) == (None, None)
    assert vault.data(path)["canonical_id"] == group
    assert vault.keys("identity/group-alias/id") == [ids["id"]]
    assert data_of(vault.list("identity/group/id"))["key_info"][group]["alias"]["name"] == "admins"
    by_name = {"alias_name": "Admins", "alias_mount_accessor": accessor_of_tokens(vault)}
    for query in (by_name, {"alias_id": ids["id"]}):
        assert data_of(vault.write("identity/lookup/group", query)) == shown
    assert is_done(vault.delete(path))
    assert vault.data(f"identity/group/id/{group}")["alias"] == {}


def test_a_group_alias_is_renamed_moved_and_gone_with_its_group(vault: Client) -> None:
    ids = data_of(group_alias(vault))
    other = made(vault, "group", "other", type="external")
    path = f"identity/group-alias/id/{ids['id']}"

    moved = vault.write(path, {"name": "ops", "mount_accessor": accessor_of_tokens(vault), "canonical_id": other})

    assert data_of(moved) == {"id": ids["id"], "canonical_id": other}
    assert vault.data(f"identity/group/id/{ids['canonical_id']}")["alias"] == {}
    assert vault.data(path)["name"] == "ops"
    vault.delete(f"identity/group/id/{other}")
    assert rejection(vault.read(path)) == "NotFound"
    assert data_of(group_alias(vault, name="ops"))["id"] != ids["id"]


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"name": ""}, "missing alias name"),
        ({"mount_accessor": ""}, "missing mount_accessor"),
        ({"mount_accessor": "none"}, 'invalid mount accessor "none"'),
        ({"id": "none"}, "invalid group alias ID"),
        ({"canonical_id": "none"}, "invalid group ID given in 'canonical_id'"),
        ({"name": "Taken"}, "combination of mount and group alias name is already in use"),
    ],
)
def test_a_group_alias_that_cannot_be_is_rejected(vault: Client, fields: dict[str, str], reason: str) -> None:
    group_alias(vault, name="taken")

    assert rejection(group_alias(vault, **fields)) == f"InvalidRequest: {reason}"


def test_an_internal_group_takes_no_alias_and_an_external_one_no_members(vault: Client) -> None:
    internal, external = made(vault, "group", "in"), made(vault, "group", "out", type="external")

    assert (
        rejection(group_alias(vault, canonical_id=internal))
        == "InvalidRequest: alias can't be set on an internal group"
    )
    assert rejection(vault.write(f"identity/group/id/{external}", {"member_group_ids": [internal]})) == (
        "InvalidRequest: member groups can't be set for external groups"
    )


@pytest.mark.parametrize("at_once", [1, 2, 3])
def test_an_entity_in_too_many_groups_for_one_step_is_deleted_in_several(
    vault: Client, monkeypatch: pytest.MonkeyPatch, at_once: int
) -> None:
    ids = [made(vault, "entity", name) for name in ("a", "b", "stays")]
    for number in range(5):
        made(vault, "group", f"g{number}", member_entity_ids=ids)
    monkeypatch.setattr("conclave.engines.identity.entities.MEMBERSHIPS_AT_ONCE", at_once)

    assert is_done(vault.delete(f"identity/entity/id/{ids[0]}"))
    assert is_done(vault.write("identity/entity/batch-delete", {"entity_ids": [ids[1]]}))

    assert vault.keys("identity/entity/name") == ["stays"]
    assert [vault.data(f"identity/group/name/g{number}")["member_entity_ids"] for number in range(5)] == [[ids[2]]] * 5


def test_what_pasting_leaves_around_an_id_does_not_count(vault: Client) -> None:
    entity, accessor = made(vault, "entity", "a"), accessor_of_tokens(vault)

    alias = {"name": "al", "canonical_id": f"\ufeff{entity}\r\n", "mount_accessor": f" {accessor}\n"}
    group = made(vault, "group", "g", member_entity_ids=[f"\xa0{entity} "])

    assert data_of(vault.write("identity/entity-alias", alias))["canonical_id"] == entity
    assert vault.data(f"identity/group/id/{group}")["member_entity_ids"] == [entity]
    assert data_of(vault.write("identity/lookup/entity", {"id": f"{entity}\n"}))["name"] == "a"
