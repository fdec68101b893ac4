"""Entities and aliases as they are kept, also by an earlier version, and those of a mount that is gone."""

import os

import pytest
from msgspec import structs

from conclave.core.identity.entities import Identities
from conclave.core.identity.group_aliases import GroupAliases
from conclave.core.identity.groups import EXTERNAL
from conclave.crypto.primitives import hash_text
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.writeset import ENTRY_BYTES_MAX
from tests.storage.barrier.test_tree import ROOT, DictView


@pytest.fixture
def identities() -> Identities:
    return Identities(Records(Directory(DictView(), Barrier(Keyring.generate(0)), ROOT)), os.urandom, 1)


def test_aliases_of_a_mount_that_is_gone_go_in_pieces_that_fit_into_an_entry(identities: Identities) -> None:
    for number in range(80):
        entity = identities.logged_in("auth_up_1", f"user{number}", {})
        identities.save_entity(structs.replace(entity, metadata={"note": "x" * 20_000}))
    view = identities._storage.directory._view
    assert isinstance(view, DictView)

    pieces = 0
    before = dict(view.records)
    while identities.mount_removed("auth_up_1", 64):
        assert sum(len(value) for key, value in view.records.items() if before.get(key) != value) < ENTRY_BYTES_MAX / 2
        before = dict(view.records)
        pieces += 1

    assert pieces > 5
    assert list(identities.aliases()) == []
    assert {len(entity.alias_ids) for entity in identities.entities()} == {0}


def test_aliases_of_an_earlier_version_that_differ_in_case_alone_stay_two(identities: Identities) -> None:
    people: dict[str, str] = {}
    for name in ("ann", "Ann"):
        entity = identities.save_entity(identities.new_entity(f"{name} {len(people)}"))
        alias = identities.new_alias(name=name, mount_accessor="auth_ar_1", entity_id=entity.id)
        identities._storage.put(f"alias/{alias.id}", alias)
        identities._storage.put(f"alias_key/auth_ar_1/{hash_text(name, 'conclave-alias')}", alias.id.encode())
        people[name] = identities.save_entity(structs.replace(entity, alias_ids=[alias.id])).id

    for metadata in ({"role": "a"}, {"role": "b"}):  # which is written into the alias
        assert {name: identities.logged_in("auth_ar_1", name, metadata).id for name in people} == people


def test_aliases_of_groups_go_with_their_mount_too(identities: Identities) -> None:
    aliases = GroupAliases(identities._storage, 1)
    group = identities.groups.save(structs.replace(identities.groups.new("outside"), type=EXTERNAL))
    aliases.save(identities.new_alias(name="admins", mount_accessor="auth_up_1", entity_id=""), group)

    assert identities.mount_removed("auth_up_1", 64) == 1

    assert (identities.mount_removed("auth_up_1", 64), list(aliases.all()), aliases.of(group.id)) == (0, [], None)


def test_a_name_that_an_earlier_version_left_behind_is_free(identities: Identities) -> None:
    gone = identities.logged_in("auth_up_1", "Ann", {})
    identities._storage.delete(
        f"alias/{gone.alias_ids[0]}"
    )  # and the name as it is written, but not that in lower case
    identities._storage.delete(f"alias_key/auth_up_1/{hash_text('Ann', 'conclave-alias')}")

    entity = identities.logged_in("auth_up_1", "ann", {})

    assert entity.id != gone.id
    assert identities.logged_in("auth_up_1", "ann", {}).id == entity.id


def test_a_generated_name_is_never_one_that_is_taken(identities: Identities) -> None:
    numbers = iter([1, 1, 2, 3, 3, 4])
    it = Identities(identities._storage, lambda size: next(numbers).to_bytes(4) if size == 4 else os.urandom(size), 1)

    assert [it.logged_in("auth_1", name, {}).name for name in "ab"] == ["entity_00000001", "entity_00000002"]
    assert [it.groups.save(it.groups.new()).name for _ in "ab"] == ["group_00000003", "group_00000004"]
