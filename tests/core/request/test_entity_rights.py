"""What an entity's tokens may count on, remembered: the same as what its records say, after every change of any identity."""

import os
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis.strategies import lists, sampled_from
from msgspec import structs

from conclave.core.identity.entities import Identities
from conclave.sdk.records import Records
from conclave.storage.barrier.cipher import Barrier
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.tree import Directory
from conclave.storage.errors import LimitExceeded
from tests.storage.barrier.test_tree import ROOT, DictView

KEYRING = Keyring.generate(0)
Change = Callable[[Identities], object]


def identities(view: DictView, barrier: Barrier) -> Identities:
    return Identities(Records(Directory(view, barrier, ROOT)), os.urandom, 1)


def _give_policies(policies: list[str]) -> Change:
    return lambda it: it.save_entity(structs.replace(it.entity_named("ann") or it.new_entity("ann"), policies=policies))


def _disable(it: Identities) -> None:
    if (entity := it.entity_named("ann")) is not None:
        it.save_entity(structs.replace(entity, is_disabled=not entity.is_disabled))


def _delete(it: Identities) -> None:
    if (entity := it.entity_named("ann")) is not None:
        it.delete_entity(entity)


def _join(it: Identities) -> None:
    entity, group = it.entity_named("ann"), it.groups.named("team") or it.groups.new("team")
    members = [] if entity is None or group.member_entity_ids else [entity.id]
    it.groups.save(structs.replace(group, policies=["of-team"], member_entity_ids=members))


def _nest(it: Identities) -> None:
    team, above = it.groups.named("team"), it.groups.named("above") or it.groups.new("above")
    members = [] if team is None or above.member_group_ids else [team.id]
    it.groups.save(structs.replace(above, policies=["of-above"], member_group_ids=members))


def _disband(it: Identities) -> None:
    if (group := it.groups.named("team")) is not None:
        it.groups.delete(group)


CHANGES: list[Change] = [_give_policies([]), _give_policies(["own"]), _disable, _delete, _join, _nest, _disband]


@given(steps=lists(sampled_from(CHANGES), min_size=1, max_size=30))
def test_a_remembered_standing_is_what_the_records_say(steps: list[Change]) -> None:
    view, barrier = DictView(), Barrier(KEYRING)
    ever: set[str] = set()
    for step in steps:
        step(identities(view, barrier))

        entity = identities(view, Barrier(KEYRING)).entity_named("ann")
        ever |= {entity.id} if entity is not None else set()
        for entity_id in ever:
            remembered = identities(view, barrier).rights(entity_id)
            assert remembered == identities(view, Barrier(KEYRING)).rights(entity_id)


def test_what_was_seen_within_a_change_that_failed_is_not_remembered() -> None:
    view, barrier = DictView(), Barrier(KEYRING)
    entity = identities(view, barrier).save_entity(identities(view, barrier).new_entity("ann"))
    before = dict(view.records)
    with pytest.raises(LimitExceeded):
        identities(view, barrier).save_entity(structs.replace(entity, name="😀" * 400, policies=["admin"]))
    assert identities(view, barrier).rights(entity.id).policies == ("admin",)

    view.records = before

    assert identities(view, barrier).rights(entity.id).policies == ()
