"""Who is in which group, whatever the number and the sizes of groups."""

import os
from random import Random

import pytest
from msgspec import structs

from conclave.core.identity.attributes import Alias
from conclave.core.identity.entities import Entity, Identities
from conclave.core.identity.group_aliases import GroupAliases
from conclave.core.identity.groups import EXTERNAL, GROUPS_ABOVE_MAX, Group
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.tree import Directory
from conclave.storage.state.writeset import ENTRY_BYTES_MAX
from tests.storage.barrier.test_tree import ROOT, DictView


@pytest.fixture
def identities() -> Identities:
    return Identities(Records(Directory(DictView(), Barrier(Keyring.generate(0)), ROOT)), os.urandom, 1)


def people(identities: Identities, count: int) -> list[Entity]:
    return [identities.save_entity(identities.new_entity(f"e{number}")) for number in range(count)]


def group(identities: Identities, name: str, entities: list[Entity] = [], groups: list[Group] = []) -> Group:  # noqa: B006  (never changed)
    made = structs.replace(
        identities.groups.new(name),
        policies=[f"of-{name}"],
        member_entity_ids=[entity.id for entity in entities],
        member_group_ids=[each.id for each in groups],
    )
    return identities.groups.save(made)


SIZES = pytest.mark.parametrize("written_bytes_max", [0, 400, 1 << 20])
"""None, some and all of the groups are written in the step in which a member goes."""


@SIZES
def test_a_deleted_entity_is_in_no_group(
    identities: Identities, monkeypatch: pytest.MonkeyPatch, written_bytes_max: int
) -> None:
    monkeypatch.setattr("conclave.core.identity.groups.REWRITTEN_BYTES_MAX", written_bytes_max)
    gone, stays = people(identities, 2)
    groups = [group(identities, f"g{number}", [gone, stays]) for number in range(5)]

    identities.delete_entity(gone)

    assert [each.member_entity_ids for each in identities.groups.all()] == [[stays.id]] * 5
    renamed = identities.groups.save(structs.replace(identities.groups.find(groups[0].id) or groups[0], name="new"))
    assert renamed.member_entity_ids == [stays.id]


@SIZES
def test_a_merged_entity_is_followed_by_the_other_in_all_groups(
    identities: Identities, monkeypatch: pytest.MonkeyPatch, written_bytes_max: int
) -> None:
    monkeypatch.setattr("conclave.core.identity.groups.REWRITTEN_BYTES_MAX", written_bytes_max)
    first, second, third = people(identities, 3)
    for number in range(5):
        group(identities, f"g{number}", [first, second] if number == 0 else [first])

    second = identities.merge(first, second)
    assert identities.rights(first.id).policies == tuple(f"of-g{number}" for number in range(5))
    third = identities.merge(second, third)

    assert [each.member_entity_ids for each in identities.groups.all()] == [[third.id]] * 5
    assert identities.rights(first.id).policies == tuple(f"of-g{number}" for number in range(5))


@SIZES
def test_a_deleted_group_is_in_no_other(
    identities: Identities, monkeypatch: pytest.MonkeyPatch, written_bytes_max: int
) -> None:
    monkeypatch.setattr("conclave.core.identity.groups.REWRITTEN_BYTES_MAX", written_bytes_max)
    inner = group(identities, "inner", people(identities, 1))
    for number in range(5):
        group(identities, f"g{number}", groups=[inner])

    identities.groups.delete(inner)

    assert [each.member_group_ids for each in identities.groups.all()] == [[]] * 5


def test_an_entity_in_thirty_groups_of_a_thousand_members_can_be_deleted(identities: Identities) -> None:
    (entity,) = people(identities, 1)
    storage = identities._storage
    others = [f"{number:036}" for number in range(999)]
    for number in range(30):
        large = structs.replace(identities.groups.new(f"g{number}"), member_entity_ids=[*others, entity.id])
        storage.put(f"group/{large.id}", large)
        storage.put(f"member/{entity.id}/{large.id}", b"")
    view = storage.directory._view
    assert isinstance(view, DictView)
    before = dict(view.records)

    identities.delete_entity(entity)

    assert sum(len(value) for key, value in view.records.items() if before.get(key) != value) < ENTRY_BYTES_MAX / 4
    assert [each.member_entity_ids for each in identities.groups.all()] == [others] * 30


def test_memberships_say_the_same_as_groups_after_any_changes(
    identities: Identities, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.core.identity.groups.REWRITTEN_BYTES_MAX", 300)
    random = Random(1)
    entities = people(identities, 6)
    for _ in range(60):
        groups = list(identities.groups.all())
        members = random.sample(entities, 2)
        match random.randrange(4):
            case 0 if len(entities) > 3:
                identities.delete_entity(entities.pop())
            case 1 if len(entities) > 3:
                entities[0] = identities.merge(entities.pop(), entities[0])
            case 2 if groups:
                ids = [entity.id for entity in members]
                identities.groups.save(structs.replace(random.choice(groups), member_entity_ids=ids))
            case _:
                group(identities, f"g{random.random()}", members)
                entities.append(identities.save_entity(identities.new_entity()))

    groups = list(identities.groups.all())
    assert len(groups) > 5
    for entity in entities:
        named = [each.id for each in groups if entity.id in each.member_entity_ids]
        assert identities.direct_group_ids(entity.id) == named


def test_groups_that_would_be_in_themselves_are_rejected(identities: Identities) -> None:
    inner = group(identities, "inner")
    middle = group(identities, "middle", groups=[inner])
    outer = group(identities, "outer", groups=[middle])

    with pytest.raises(InvalidRequest, match="cyclic relationship detected"):
        identities.groups.save(structs.replace(inner, member_group_ids=[outer.id]))
    with pytest.raises(InvalidRequest, match="is same as the ID of the group"):
        identities.groups.save(structs.replace(inner, member_group_ids=[inner.id]))


def test_many_ways_between_groups_take_no_longer_than_few(identities: Identities) -> None:
    level = [group(identities, "a"), group(identities, "b")]
    for number in range(40):  # 2 ** 40 ways lead from the first to the last
        level = [group(identities, f"{name}{number}", groups=level) for name in "ab"]

    assert len(identities.groups.reached_from([next(identities.groups.all()).id])) <= 82


def test_too_many_groups_above_one_another_are_rejected(
    identities: Identities, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert GROUPS_ABOVE_MAX == 1000
    monkeypatch.setattr("conclave.core.identity.groups.GROUPS_ABOVE_MAX", 3)
    chain = [group(identities, "0")]
    for number in range(1, 4):
        chain.append(group(identities, str(number), groups=[chain[-1]]))
    lowest = group(identities, "lowest")

    with pytest.raises(InvalidRequest, match="more than 3 groups"):
        identities.groups.save(structs.replace(chain[0], member_group_ids=[lowest.id]))


def test_nobody_is_in_more_groups_than_a_request_can_look_at(
    identities: Identities, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.core.identity.groups.ENTRIES_MAX", 3)
    (entity,), inner = people(identities, 1), group(identities, "inner")
    for number in range(3):
        group(identities, f"g{number}", [entity], [inner])

    with pytest.raises(InvalidRequest, match=f'entity "{entity.id}" is in 3 groups already'):
        group(identities, "one more", [entity])
    with pytest.raises(InvalidRequest, match=f'group "{inner.id}" is in 3 groups already'):
        group(identities, "one more", groups=[inner])


# -- external groups --


def external(identities: Identities, name: str, mount: str = "auth_1") -> Group:
    """Return a group that the mount knows by its own name."""
    made = identities.groups.save(structs.replace(identities.groups.new(name), type=EXTERNAL, policies=[f"of-{name}"]))
    aliases = GroupAliases(identities._storage, 1)
    aliases.save(Alias(f"alias-{name}", name, mount, made.id, 1, 1), made)
    return made


@SIZES
def test_a_login_brings_an_entity_into_the_groups_that_it_names_and_out_of_others(
    identities: Identities, monkeypatch: pytest.MonkeyPatch, written_bytes_max: int
) -> None:
    (one,) = people(identities, 1)
    for name in ("a", "b", "c"):
        external(identities, name)
    external(identities, "elsewhere", "auth_2")
    group(identities, "inner", [one])
    identities.follow_groups("auth_2", one.id, ["elsewhere"])
    monkeypatch.setattr(identities.groups, "_left_bytes", written_bytes_max)

    for names in (["a", "b", "unknown"], ["b", "c"], ["a", "a"], []):
        identities.follow_groups("auth_1", one.id, names)

        expected = {f"of-{name}" for name in names if name != "unknown"} | {"of-elsewhere", "of-inner"}
        assert set(identities.rights(one.id).policies) == expected


def test_a_login_leaves_an_external_group_that_has_lost_its_alias(identities: Identities) -> None:
    (one,) = people(identities, 1)
    external(identities, "a")
    identities.follow_groups("auth_1", one.id, ["a"])
    aliases = GroupAliases(identities._storage, 1)
    aliases.delete(next(aliases.all()))

    identities.follow_groups("auth_1", one.id, ["a"])

    assert identities.rights(one.id).policies == ()


def test_an_external_group_has_more_members_than_a_record_may_name(
    identities: Identities, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.core.identity.groups.ENTRIES_MAX", 3)
    external(identities, "everybody")
    members = people(identities, 5)

    for member in members:
        identities.follow_groups("auth_1", member.id, ["everybody"])

    assert all(identities.rights(member.id).policies == ("of-everybody",) for member in members)
    identities.follow_groups("auth_1", members[4].id, [])
    assert identities.rights(members[4].id).policies == ()


def test_a_login_names_a_limited_number_of_groups(identities: Identities) -> None:
    (one,) = people(identities, 1)

    with pytest.raises(InvalidRequest, match="at most 1000 groups"):
        identities.follow_groups("auth_1", one.id, map(str, range(1001)))
