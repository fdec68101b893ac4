"""Groups with more members than a record lists or a step writes, and the members that older programs did not list."""

import asyncio
from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any

import pytest

from conclave.core.identity.entities import Identities
from conclave.core.login.issue import entity_of
from conclave.core.state.view import AREA_IDENTITY, StateView
from conclave.engines.identity.members import SUPERSEDED
from conclave.sdk.engine import Login, TokenParameters
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.support.fakes import data_of
from tests.support.old_layouts import unindexed_members
from tests.support.teams import SEAL, started_teams

GROUP = "identity/group/name/g"


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a record list three members, and a step handle two."""
    monkeypatch.setattr("conclave.core.identity.groups.ENTRIES_MAX", 3)
    monkeypatch.setattr("conclave.engines.identity.groups.ENTRIES_MAX", 3)
    monkeypatch.setattr("conclave.engines.identity.groups.COUNTED_AT_ONCE_MAX", 7)
    monkeypatch.setattr("conclave.engines.identity.members.MEMBERS_AT_ONCE", 2)
    monkeypatch.setattr("conclave.core.identity.member_index.PIECE", 2)
    monkeypatch.setattr("conclave.core.background.scheduler.INDEXED_MAX", 2)


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as vault:
        yield vault


def identities(view: StateView) -> Identities:
    return Identities(view.area(AREA_IDENTITY), view.random, view.now_ns)


def people(vault: Client, count: int) -> list[str]:
    view = vault.fake.view()
    store = identities(view)
    ids = [store.save_entity(store.new_entity()).id for _ in range(count)]
    vault.commit(view)
    return sorted(ids)


def external(vault: Client, name: str = "g", namespace: str = "") -> None:
    group = data_of(vault.write(f"{namespace}identity/group/name/{name}", {"type": "external", "policies": [name]}))
    accessor = vault.data(f"{namespace}sys/auth/token")["accessor"]
    alias = {"name": name, "mount_accessor": accessor, "canonical_id": group["id"]}
    data_of(vault.write(f"{namespace}identity/group-alias", alias))


def log_in(vault: Client, names: str, groups: tuple[str, ...] = ("g",), namespace: str = "") -> list[str]:
    """Let each letter log in with these groups, and return the entities."""
    mount = vault.data(f"{namespace}sys/auth/token")
    ids = []
    for name in names:
        root = vault.fake.view()
        view = root.within(root.namespaces.descend(root.namespace, namespace)[0])
        login = Login(name, name, TokenParameters(), groups=groups)
        ids.append(entity_of(view, mount["accessor"], login)[0])
        vault.commit(root)
    return sorted(ids)


def settle(vault: Client) -> None:
    while vault.run(vault.fake.clean_up()):
        pass


def check_members(vault: Client, expected: list[str]) -> None:
    """Check that a read, a listing, a lookup and the rights of all entities agree on the members."""
    shown, store = vault.data(GROUP), identities(vault.fake.view())
    assert sorted(shown["member_entity_ids"] or []) == sorted(expected)
    assert data_of(vault.write("identity/lookup/group", {"name": "g"})) == shown
    assert data_of(vault.list("identity/group/id"))["key_info"][shown["id"]]["num_member_entities"] == len(expected)
    assert [each.id for each in store.entities() if "g" in store.rights(each.id).policies] == sorted(expected)


def test_each_write_replaces_all_members_whatever_their_number(vault: Client) -> None:
    ids = people(vault, 14)

    for members in (ids[:2], ids[1:], ids[:6], ids[5:7], [], ids[:3], ids):
        vault.write(GROUP, {"policies": ["g"], "member_entity_ids": members})
        check_members(vault, members)


def test_a_large_group_is_created_from_pasted_ids_and_keeps_them_when_it_changes(vault: Client) -> None:
    ids = people(vault, 5)

    made = data_of(
        vault.write("identity/group", {"name": "g", "member_entity_ids": [f" {each}\n" for each in ids * 2]})
    )
    assert is_done(vault.write(f"identity/group/id/{made['id']}", {"policies": ["g"]}))

    check_members(vault, ids)


@pytest.mark.parametrize("fault", [{"member_group_ids": ["none"]}, {"policies": ["root"]}, {"member_entity_ids": []}])
def test_an_invalid_request_changes_no_member(vault: Client, fault: dict[str, Any]) -> None:
    ids = people(vault, 10)
    vault.write(GROUP, {"policies": ["g"], "member_entity_ids": ids[:5]})
    members = ids[5:] + (["unknown"] if "member_entity_ids" in fault else [])

    assert rejection(vault.write(GROUP, fault | {"member_entity_ids": members})).startswith("InvalidRequest")

    check_members(vault, ids[:5])


def test_no_step_gives_the_new_policies_to_a_former_member_or_the_old_ones_to_a_new_one(vault: Client) -> None:
    ids = people(vault, 10)
    vault.write(GROUP, {"policies": ["old"], "member_entity_ids": ids[:5]})
    seen: set[tuple[bool, str]] = set()

    async def watch() -> None:
        fields = {"policies": ["new"], "member_entity_ids": ids[5:]}
        writing = asyncio.ensure_future(vault.fake.write(GROUP, fields))
        while not writing.done():
            await asyncio.sleep(0)
            store = identities(vault.fake.view())
            seen.update((each in ids[:5], policy) for each in ids for policy in store.rights(each).policies)

    vault.run(watch())

    assert seen == {(True, "old"), (False, "new")}


def test_of_two_simultaneous_writes_the_later_one_applies(vault: Client) -> None:
    ids = people(vault, 12)
    vault.write(GROUP, {"policies": ["g"]})

    async def both() -> Any:
        return await asyncio.gather(
            *(vault.fake.write(GROUP, {"member_entity_ids": each}) for each in (ids[:6], ids[6:]))
        )

    first, second = vault.run(both())

    assert (rejection(first), is_done(second)) == (f"InvalidRequest: {SUPERSEDED}", True)
    check_members(vault, ids[6:])


def test_a_member_can_hand_its_own_group_over(vault: Client) -> None:
    vault.write("sys/policies/acl/g", {"policy": 'path "identity/group/*" { capabilities = ["update"] }'})
    vault.write("auth/token/roles/r", {"allowed_entity_aliases": "ann"})
    auth, ids = (
        auth_of(vault.write("auth/token/create/r", {"entity_alias": "ann", "policies": ["x"]})),
        people(vault, 5),
    )
    vault.write(GROUP, {"policies": ["g"], "member_entity_ids": [auth.entity_id]})

    assert is_done(vault.write(GROUP, {"member_entity_ids": ids}, token=auth.client_token))

    check_members(vault, ids)


@pytest.mark.parametrize("is_external", [False, True])
def test_deleted_and_merged_entities_leave_a_large_group(vault: Client, is_external: bool) -> None:
    (outsider,) = people(vault, 1)
    if is_external:
        external(vault)
        ids = log_in(vault, "abcdefgh")
    else:
        ids = people(vault, 8)
        vault.write(GROUP, {"policies": ["g"], "member_entity_ids": ids[:2]})  # these stay in the record
        vault.write(GROUP, {"member_entity_ids": ids})
    for alias_id in vault.keys("identity/entity-alias/id") if is_external else ():
        vault.delete(f"identity/entity-alias/id/{alias_id}")

    vault.delete(f"identity/entity/id/{ids[7]}")
    for source, target in ((ids[0], ids[6]), (ids[5], ids[1]), (ids[4], outsider)):
        assert is_done(vault.write("identity/entity/merge", {"from_entity_ids": [source], "to_entity_id": target}))

    check_members(vault, [*ids[1:4], ids[6], outsider])


def test_a_deleted_group_gives_no_rights_at_once_and_leaves_no_records(vault: Client) -> None:
    external(vault)
    ids = log_in(vault, "abcde")

    vault.delete(GROUP)

    assert [vault.data(f"identity/entity/id/{each}")["direct_group_ids"] for each in ids] == [[]] * 5
    settle(vault)
    assert {"member/", "group_member/"}.isdisjoint(vault.fake.view().area(AREA_IDENTITY).list())


@pytest.mark.parametrize("is_old", [True, False])
def test_an_external_group_lists_all_members_and_can_be_emptied(vault: Client, is_old: bool) -> None:
    with unindexed_members(vault) if is_old else nullcontext():
        external(vault)
        ids = log_in(vault, "abcdefghijkl")
    (left,) = log_in(vault, "l", groups=())
    check_members(vault, [each for each in ids if each != left])

    assert is_done(vault.write(GROUP, {"member_entity_ids": []}))

    check_members(vault, [])


def test_members_from_before_an_upgrade_are_right_at_each_step_of_their_indexing(vault: Client) -> None:
    with unindexed_members(vault):
        external(vault)
        external(vault, "gone")
        members = set(log_in(vault, "abcdefgh", ("g", "gone")))
        vault.delete("identity/group/name/gone")
        settle(vault)
    assert not identities(vault.fake.view()).groups.index.is_begun

    for leaving, joining in zip("ahc", "xyz", strict=True):
        vault.run(vault.fake.clean_up())
        members = members - set(log_in(vault, leaving, groups=())) | set(log_in(vault, joining))
        check_members(vault, sorted(members))
    settle(vault)

    store = identities(vault.fake.view())
    assert store.groups.index.is_complete
    assert {len(store.direct_group_ids(each)) for each in members} == {1}
    check_members(vault, sorted(members))


def test_a_login_before_the_indexing_of_older_members_is_listed(vault: Client) -> None:
    with unindexed_members(vault):
        external(vault)
        earlier = log_in(vault, "ab")

    later = log_in(vault, "c")

    check_members(vault, sorted(earlier + later))


def test_a_sealed_namespace_is_indexed_after_it_is_unsealed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.core.background.member_indexing.PAUSE_SECONDS", 0)
    monkeypatch.setattr("conclave.core.background.member_indexing.VISITED_MAX", 1)
    with started_teams() as teams:
        vault = teams.vault
        with unindexed_members(vault):
            teams.create("safe", seal=SEAL)
            external(vault, namespace="safe/")
            ids = log_in(vault, "abcde", namespace="safe/")
            vault.write("sys/namespaces/safe/seal")
        for _ in range(10):
            vault.run(vault.fake.clean_up())

        teams.unseal("safe")
        settle(vault)

        monkeypatch.delattr("conclave.core.identity.member_index.MemberIndex.search")
        assert vault.data(f"safe/{GROUP}")["member_entity_ids"] == ids


def test_a_merge_moves_a_limited_number_of_memberships(vault: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("conclave.engines.identity.entities.MERGED_MEMBERSHIPS_MAX", 1)
    ids = people(vault, 3)
    vault.write(GROUP, {"policies": ["g"], "member_entity_ids": ids})

    outcome = vault.write("identity/entity/merge", {"from_entity_ids": ids[1:], "to_entity_id": ids[0]})

    assert "merge fewer entities" in rejection(outcome)
    check_members(vault, ids)


def test_a_survey_authorizes_a_group_once_for_all_members(vault: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    vault.write("sys/policies/acl/g", {"policy": 'path "a" { capabilities = ["read"] }'})
    vault.write(GROUP, {"policies": ["g"], "member_entity_ids": people(vault, 8)})
    paths: list[str] = []

    def permits(_ctx: Any, path: str, *_request: Any) -> bool:
        paths.append(path)
        return True

    monkeypatch.setattr("conclave.system.access.reader.permits", permits)

    assert len(data_of(vault.write("sys/policies/access", {"path": "a", "operation": "read"}))["holders"]) == 9
    assert sum(path.startswith("identity/group/id/") for path in paths) <= 3


def test_a_survey_takes_a_step_for_each_auth_mount(vault: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    vault.write("sys/policies/acl/g", {"policy": 'path "a" { capabilities = ["read"] }'})
    for name in "abc":
        vault.write(f"sys/auth/{name}", {"type": "userpass"})
    order: list[str] = []

    def permits(_ctx: Any, path: str, *_request: Any) -> bool:
        if path in ("auth/a/users/", "auth/b/users/"):
            order.append(path)
            asyncio.get_running_loop().call_soon(order.append, "others")
        return not path.startswith("auth/")

    monkeypatch.setattr("conclave.system.access.reader.permits", permits)
    vault.write("sys/policies/access", {"path": "a", "operation": "read"})

    assert order[:3] == ["auth/a/users/", "others", "auth/b/users/"]


@pytest.mark.parametrize("names", ["a", "abcdefghijklmno"])
@pytest.mark.parametrize("is_new_alias", [False, True])
def test_a_group_loses_its_members_when_its_alias_changes_the_mount(
    vault: Client, names: str, is_new_alias: bool
) -> None:
    external(vault)
    members, alias = log_in(vault, names), vault.data(GROUP)["alias"]
    vault.write("sys/auth/jwt", {"type": "jwt"})
    renamed = {name: alias[name] for name in ("mount_accessor", "canonical_id" if is_new_alias else "id")} | {
        "name": "h"
    }
    moved = renamed | {"mount_accessor": vault.data("sys/auth/jwt")["accessor"]}
    data_of(vault.write("identity/group-alias", renamed))
    assert rejection(vault.write("identity/group-alias", moved | {"name": "x" * 600}))
    check_members(vault, members)

    data_of(vault.write("identity/group-alias", moved))

    check_members(vault, [])
    assert vault.data(GROUP)["alias"]["mount_accessor"] == moved["mount_accessor"]
