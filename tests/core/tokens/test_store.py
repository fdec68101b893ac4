"""Making, finding and judging tokens, over a directory in memory."""

import re

import pytest
from msgspec import msgpack

from conclave.core.state.view import AREA_TOKENS, StateView
from conclave.core.tokens.store import (
    ANCESTORS_MAX,
    BATCH,
    BATCH_PREFIX,
    SERVICE_PREFIX,
    TEXT_CHARACTERS_MAX,
    USES_SPENT,
    TokenRecord,
    Tokens,
    direct_name_of,
    listed_accessor,
    name_of,
    with_default,
)
from conclave.sdk.engine import Feature
from conclave.sdk.errors import InvalidRequest
from tests.clients import client
from tests.support.fakes import START_NS

SECOND = 10**9
FORMS = INDEXED, DIRECT, BUCKETED = 0, Feature.DIRECT_TOKENS.version, Feature.BUCKETED_TOKENS.version
"""The first cluster version with each form of token."""


@pytest.fixture
def view():
    """A view without any token."""
    with client() as vault:
        view = vault.fake.view()
        Tokens(view).remove(Tokens(view).lookup(vault.fake.root))
        view.now_ns = START_NS
        yield view


@pytest.fixture
def tokens(view):
    return Tokens(view)


def make(tokens, **more):
    return tokens.create(**{"policies": ["default"], "path": "auth/token/create"} | more)


@pytest.mark.parametrize("cluster_version", FORMS)
def test_a_token_is_found_by_its_text_and_by_its_accessor(tokens: Tokens, cluster_version: int) -> None:
    text, record = make(tokens, cluster_version=cluster_version)

    assert text.startswith(SERVICE_PREFIX)
    assert tokens.lookup(text) == record
    assert tokens.lookup_accessor(record.accessor) == record


@pytest.mark.parametrize("text", ["", "hvs.", "none", "hvb.", "hvb.AAAA", "hvb.!!", "x" * (TEXT_CHARACTERS_MAX + 1)])
def test_any_other_text_is_no_token(tokens: Tokens, text: str) -> None:
    make(tokens)

    assert tokens.lookup(text) is None


@pytest.mark.parametrize("accessor", ["", "none", "a/b", "ending/x"])
def test_any_other_accessor_finds_nothing(tokens: Tokens, accessor: str) -> None:
    assert tokens.lookup_accessor(accessor) is None


def test_the_text_of_a_token_is_not_stored(tokens: Tokens) -> None:
    text, record = make(tokens)

    assert record.name == name_of(text)
    assert text not in record.name
    assert text.encode() not in msgpack.encode(record)


def test_a_token_is_good_until_it_ends(tokens: Tokens, view: StateView) -> None:
    text, _ = make(tokens, ttl_seconds=60)

    view.now_ns = START_NS + 60 * SECOND - 1
    assert tokens.lookup(text) is not None
    view.now_ns = START_NS + 60 * SECOND
    assert tokens.lookup(text) is None


def test_uses_are_counted_to_the_last(tokens: Tokens) -> None:
    text, record = make(tokens, num_uses=2)

    once = tokens.use(record)
    twice = tokens.use(once)

    assert (once.num_uses, twice.num_uses) == (1, USES_SPENT)
    assert tokens.lookup(text) is None


def test_a_token_dies_with_any_of_its_ancestors(tokens: Tokens) -> None:
    _, grandparent = make(tokens)
    _, parent = make(tokens, parent=grandparent.name)
    text, _ = make(tokens, parent=parent.name)

    tokens.remove(grandparent)

    assert tokens.lookup(text) is None


def test_a_chain_of_parents_is_bounded(tokens: Tokens) -> None:
    _, record = make(tokens)
    for _ in range(ANCESTORS_MAX - 2):
        _, record = make(tokens, parent=record.name)
    assert tokens.is_valid(record)

    with pytest.raises(InvalidRequest, match="ancestors"):
        make(tokens, parent=record.name)


def test_a_chosen_text_can_be_had_once(tokens: Tokens) -> None:
    assert make(tokens, text="mine")[0] == "mine"

    with pytest.raises(InvalidRequest, match="cannot create a token with a duplicate ID"):
        make(tokens, text="mine")


def test_a_batch_token_is_its_own_record(tokens: Tokens, view: StateView) -> None:
    text, record = make(tokens, token_type=BATCH, ttl_seconds=60)

    assert text.startswith(BATCH_PREFIX)
    assert view.area(AREA_TOKENS).list() == []
    assert tokens.lookup(text) == record
    view.now_ns = START_NS + 60 * SECOND
    assert tokens.lookup(text) is None


def test_uses_of_a_batch_token_that_an_earlier_version_made_are_not_counted(tokens: Tokens) -> None:
    text, _ = make(tokens, token_type=BATCH, ttl_seconds=60, num_uses=2)

    found = tokens.lookup(text)

    assert found is not None
    assert found.num_uses == 0


def test_a_changed_batch_token_does_not_open(tokens: Tokens) -> None:
    text, _ = make(tokens, token_type=BATCH, ttl_seconds=60)
    changed = text[:-5] + ("A" if text[-5] != "A" else "B") + text[-4:]

    assert tokens.lookup(changed) is None


def test_a_batch_token_dies_with_its_parent(tokens: Tokens) -> None:
    _, parent = make(tokens)
    text, _ = make(tokens, token_type=BATCH, ttl_seconds=60, parent=parent.name)

    tokens.remove(parent)

    assert tokens.lookup(text) is None


@pytest.mark.parametrize(
    ("policies", "no_default", "expected"),
    [
        (["B", "a", "a "], False, ["a", "b", "default"]),
        (["b"], True, ["b"]),
        ([], False, ["default"]),
        ([], True, []),
        (["root", "a"], False, ["root"]),
        (["default"], True, ["default"]),
    ],
)
def test_policies_are_put_in_order(policies: list[str], no_default: bool, expected: list[str]) -> None:
    assert with_default(policies, no_default=no_default) == expected


def test_stored_tokens_are_read_for_ever() -> None:
    """The bytes of a record as version 0.1.0 writes them."""
    stored = bytes.fromhex("95a16ea16191a764656661756c74a161d21dcd6500")

    record = msgpack.decode(stored, type=TokenRecord)

    assert (record.name, record.accessor, record.policies, record.path) == ("n", "a", ["default"], "a")


def test_the_lease_id_of_a_bucketed_token_never_changes() -> None:
    record = TokenRecord("a" * 24 + "~", "a" * 24, [], "p", created_ns=0x12345 * SECOND, has_lease=True)

    assert record.lease_id == "p/hbd91ea7415dec19adc8ae722c2f330f9eb8371d7514923450000000000000000"


def test_the_names_of_all_kinds_of_tokens_never_change() -> None:
    assert name_of("hvs." + "a" * 24) == "3ba713254814ba2cfcea91cdc972f07e0d0548fe88bf84c02bea8f890644babf"
    assert direct_name_of("hvs." + "a" * 28) == "glzyYYcZWjZmu0SPIZJHCvJj"
    assert direct_name_of("hvs.B" + "a" * 22 + "7") == "FdYvZ5enm9LVffuQ5cLraMW7~"


@pytest.mark.parametrize("letter", ["A", "B"])
def test_an_indexed_token_that_starts_like_a_direct_one_is_found(tokens: Tokens, letter: str) -> None:
    text, record = tokens.create(policies=[], path="a", text="hvs." + letter * 24)

    assert tokens.find_unchecked(text) == record


@pytest.mark.parametrize(("cluster_version", "indexes"), [(INDEXED, {"accessor/"}), (DIRECT, set()), (BUCKETED, set())])
def test_only_an_upgraded_cluster_needs_no_index_of_accessors(
    tokens: Tokens, view: StateView, cluster_version: int, indexes: set[str]
) -> None:
    _, record = make(tokens, cluster_version=cluster_version)

    assert set(view.area(AREA_TOKENS).list()) == {record.name, *indexes}


@pytest.mark.parametrize("cluster_version", FORMS)
def test_token_accessor_and_lease_id_do_not_replace_each_other(tokens: Tokens, cluster_version: int) -> None:
    text, record = make(tokens, ttl_seconds=60, cluster_version=cluster_version)

    assert re.fullmatch("[0-9A-Za-z]{24}", record.accessor)
    assert re.fullmatch("auth/token/create/h[0-9a-f]{64}", record.lease_id)
    assert tokens.find_unchecked(record.accessor) is None
    assert tokens.find_unchecked(SERVICE_PREFIX + record.accessor) is None
    assert tokens.lookup_accessor(text) is None
    assert tokens.lookup_accessor(record.lease_id[-64:]) is None


@pytest.mark.parametrize("cluster_version", [DIRECT, BUCKETED])
def test_the_accessor_of_a_released_direct_token_is_gone_at_once(
    tokens: Tokens, view: StateView, cluster_version: int
) -> None:
    _, parent = make(tokens, cluster_version=cluster_version)
    _, child = make(tokens, parent=parent.name, cluster_version=cluster_version)

    tokens.release(parent)

    assert {listed_accessor(view.area(AREA_TOKENS), name) for name in view.area(AREA_TOKENS).list()} == {
        "",
        child.accessor,
    }
    assert tokens.lookup_accessor(parent.accessor) is None
