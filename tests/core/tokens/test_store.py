"""Making, finding and judging tokens, over a directory in memory."""

import re
from hashlib import blake2b

import msgspec
import pytest
from msgspec import msgpack, structs

from conclave.core.seal.batch_keys import ENDED_KEY, Ended, close_earlier_terms, revoke_batch_tokens, start_bounds
from conclave.core.state.local_records import store_fixed
from conclave.core.state.view import AREA_TOKENS, StateView
from conclave.core.tokens.cubbyholes import cubbyhole_of
from conclave.core.tokens.origins import EVERYBODY, Origin, Selector, note_ending
from conclave.core.tokens.store import (
    ANCESTORS_MAX,
    BATCH,
    BATCH_PREFIX,
    NEVER_NS,
    RECORD_CHARACTERS_MAX,
    SERVICE_PREFIX,
    TEXT_CHARACTERS_MAX,
    USES_SPENT,
    RevokedLogins,
    RevokedPrefix,
    RevokedPrefixes,
    TokenRecord,
    Tokens,
    direct_name_of,
    imported_keys_until_ns,
    listed_accessor,
    name_of,
    store_revoked,
    with_default,
)
from conclave.sdk.engine import TokenView
from conclave.sdk.errors import InvalidRequest
from conclave.storage.barrier.cipher import Barrier
from tests.support.bare_views import SECOND, at, bare_view, below, pause
from tests.support.fakes import START_NS
from tests.support.old_layouts import BUCKETED, DIRECT, INDEXED, TOKEN_FORMS, tokens_in_form
from tests.support.source_tokens import KEYS, batch_form, jwt_form, long_form, message, text_of

"""The first cluster version with each form of token."""


@pytest.fixture
def view():
    """A view without any token."""
    return bare_view()


@pytest.fixture
def tokens(view):
    return Tokens(view)


def make(tokens, form=INDEXED, **more):
    with tokens_in_form(form):
        return tokens.create(**{"policies": ["default"], "path": "auth/token/create"} | more)


@pytest.mark.parametrize("form", TOKEN_FORMS)
def test_a_token_is_found_by_its_text_and_by_its_accessor(tokens: Tokens, form: str) -> None:
    text, record = make(tokens, form=form)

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
    for _ in range(ANCESTORS_MAX):
        _, record = make(tokens, parent=record.name)
    assert tokens.is_valid(record)

    with pytest.raises(InvalidRequest, match="at most 126 ancestors"):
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


@pytest.mark.parametrize(("form", "indexes"), [(INDEXED, {"accessor/"}), (DIRECT, set()), (BUCKETED, set())])
def test_only_an_indexed_token_needs_an_index_of_accessors(
    tokens: Tokens, view: StateView, form: str, indexes: set[str]
) -> None:
    _, record = make(tokens, form=form)

    assert set(view.area(AREA_TOKENS).list()) == {record.name, *indexes}


@pytest.mark.parametrize("form", TOKEN_FORMS)
def test_token_accessor_and_lease_id_do_not_replace_each_other(tokens: Tokens, form: str) -> None:
    text, record = make(tokens, ttl_seconds=60, form=form)

    assert re.fullmatch("[0-9A-Za-z]{24}", record.accessor)
    assert re.fullmatch("auth/token/create/h[0-9a-f]{64}", record.lease_id)
    assert tokens.find_unchecked(record.accessor) is None
    assert tokens.find_unchecked(SERVICE_PREFIX + record.accessor) is None
    assert tokens.lookup_accessor(text) is None
    assert tokens.lookup_accessor(record.lease_id[-64:]) is None


@pytest.mark.parametrize("form", [DIRECT, BUCKETED])
def test_the_accessor_of_a_released_direct_token_is_gone_at_once(tokens: Tokens, view: StateView, form: str) -> None:
    _, parent = make(tokens, form=form)
    _, child = make(tokens, parent=parent.name, form=form)

    tokens.release(parent)

    assert {listed_accessor(view.area(AREA_TOKENS), name) for name in view.area(AREA_TOKENS).list()} == {
        "",
        child.accessor,
    }
    assert tokens.lookup_accessor(parent.accessor) is None


# -- texts and names --


@pytest.mark.parametrize(
    ("form", "prefix", "count"), [(INDEXED, "hvs.", 24), (DIRECT, "hvs.A", 23), (BUCKETED, "hvs.B", 22)]
)
def test_a_token_has_at_least_130_random_bits(tokens, form, prefix, count):
    texts = [make(tokens, form=form)[0] for _ in range(12)]

    columns = {column for column in zip(*texts, strict=True) if len(set(column)) > 6}

    assert len(columns) == count
    assert {(text[: len(prefix)], len(text)) for text in texts} == {(prefix, 28)}
    assert len({each for column in columns for each in column}) > 55


@pytest.mark.parametrize("form", TOKEN_FORMS)
def test_no_record_reveals_a_part_of_its_token(tokens, view, form):
    text, record = make(tokens, form=form, ttl_seconds=60)

    assert text[8:16].encode() not in view.area(AREA_TOKENS).get(record.name)
    assert record.accessor[:8] not in record.lease_id
    assert tokens.lookup(record.name) is None


@pytest.mark.parametrize("form", TOKEN_FORMS)
def test_each_character_of_a_token_counts(tokens, form):
    text, _ = make(tokens, form=form)
    others = [text[:place] + "_" + text[place + 1 :] for place in range(len(text) + 1)]

    assert not any(map(tokens.lookup, [*others, text[:-1], text[:5] + text[5:-1].swapcase() + text[-1]]))


def test_white_space_around_a_token_or_an_accessor_is_ignored(tokens):
    text, record = make(tokens)

    assert tokens.lookup(f" {text}\n") == tokens.lookup_accessor(f" {record.accessor}\n") == record


def test_an_empty_text_is_no_token_even_with_a_record(tokens):
    tokens.add(TokenRecord(name_of(""), "a" * 24, ["root"], "p", at(0)))

    assert tokens.lookup(" ") is None


@pytest.mark.parametrize(("length", "is_found"), [(65, True), (16_384, True), (16_385, False)])
def test_the_length_of_a_token_is_limited(tokens, length, is_found):
    text, _ = make(tokens, text="x" * length, form=BUCKETED)

    assert (len(text), bool(tokens.lookup(text))) == (length, is_found)


def test_a_short_text_is_never_taken_for_a_batch_token(tokens):
    text, record = make(tokens, text="b.".ljust(64, "x"))

    assert tokens.lookup(text) == record


def test_an_accessor_can_be_a_uuid(tokens):
    record = TokenRecord(name_of("old"), "12345678-1234-1234-1234-123456789012", [], "p", at(0))
    tokens.add(record)

    assert tokens.lookup_accessor(record.accessor) == record


def test_an_accessor_cannot_name_another_kind_of_record(tokens, view):
    path = "ending/".ljust(24, "x")
    view.area(AREA_TOKENS).put(path, b"")

    assert tokens.lookup_accessor(path) is None


def hashed(text, purpose):
    return blake2b(text.encode(), digest_size=32, person=purpose).hexdigest()


def test_the_directory_of_a_cubbyhole_never_changes():
    accessor = "aB" * 12 + ".team01"

    assert cubbyhole_of(accessor) == hashed(accessor, b"conclave-cubby")


def test_the_lease_id_of_a_direct_token_never_changes(view):
    _, record = make(Tokens(below(view)), form=DIRECT, path="p")

    assert record.lease_id == f"p/h{hashed(record.accessor, b'conclave-lease')}.team01"


def test_a_chosen_token_gets_a_random_lease_id(view):
    tokens = Tokens(below(view))

    _, new = make(tokens, text="new", path="p")

    assert msgspec.structs.replace(new, stored_lease_id="").lease_id == f"p/h{new.name}"
    assert re.fullmatch(r"p/h[0-9a-f]{64}\.team01", new.lease_id)
    assert new.name not in new.lease_id
    assert make(tokens)[1].stored_lease_id == ""


@pytest.mark.parametrize(
    ("fields", "has_id", "has_flag"),
    [
        ({}, True, True),
        ({"ttl_seconds": 1}, True, False),
        ({"path": "auth/token/root"}, False, False),
        ({"token_type": BATCH}, False, False),
        ({"token_type": BATCH, "ttl_seconds": 1}, False, False),
    ],
)
def test_only_batch_tokens_and_the_first_root_token_have_no_lease(tokens, fields, has_id, has_flag):
    _, record = make(tokens, **fields)

    assert (bool(record.lease_id), record.has_lease) == (has_id, has_flag)


# -- fields --


def test_a_token_keeps_all_its_limits(tokens):
    fields = {"ttl_seconds": 1, "explicit_max_ttl_seconds": 2, "period_seconds": 3, "num_uses": 4, "max_ttl_seconds": 5}
    fields |= {"policies": ["a"], "path": "p", "is_renewable": True, "display_name": "d", "meta": {"k": "v"}}
    fields |= {"entity_id": "e", "role": "r", "bound_cidrs": ["::1"], "evidence": "v", "groups": ["g"]}

    text, record = tokens.create(**fields)

    assert tokens.lookup(text) == TokenRecord(
        record.name, record.accessor, created_ns=at(0), expires_ns=at(1), **fields
    )
    assert record.view() == TokenView(record.accessor, ["a"], "d", "e", is_root=False)


@pytest.mark.parametrize(("policies", "is_root"), [(["a", "root"], True), (["rooted", "Root"], False), ([], False)])
def test_only_the_policy_root_makes_a_root_token(tokens, policies, is_root):
    assert make(tokens, policies=policies)[1].view().is_root is is_root


@pytest.mark.parametrize("fields", [{"ttl_seconds": 60}, {"is_renewable": True}])
def test_a_token_is_renewable_only_on_request_and_with_an_expiry(tokens, fields):
    assert not make(tokens, **fields)[1].is_renewable


def test_a_token_remembers_eight_other_creators(tokens):
    _, record = make(tokens, entity_id="me", creator_ids=("", "me", *"123456789"))

    assert record.creator_ids == tuple("12345678")


def test_policies_metadata_and_display_name_share_one_limit(tokens):
    fields = {"policies": ["p" * 32_760, "q"], "meta": {"a": "b", "c": "d"}}
    make(tokens, display_name="123", **fields)

    with pytest.raises(InvalidRequest, match="at most 32768 characters"):
        make(tokens, display_name="1234", **fields)


def test_the_remaining_lifetime_is_rounded_down(tokens):
    _, record = make(tokens, ttl_seconds=60)

    assert [record.ttl_left_seconds(each) for each in (at(0), at(0) + 1, at(70))] == [60, 59, 0]
    assert make(tokens)[1].ttl_left_seconds(at(0)) == 0


def test_a_renewal_is_stored_and_gives_the_next_default_rounded_up(tokens, view):
    text, record = make(tokens, ttl_seconds=60)
    view.now_ns = at(10)

    renewed = tokens.renew(record, at(100) - 1, is_at_maximum=False)

    assert tokens.lookup(text) == renewed == structs.replace(record, expires_ns=at(100) - 1, renewed_ns=at(10))
    assert (record.last_ttl_seconds, renewed.last_ttl_seconds) == (60, 90)


# -- the end of a token --


@pytest.mark.parametrize(("num_uses", "left"), [(0, 0), (2, 1), (USES_SPENT, USES_SPENT)])
def test_a_use_other_than_the_last_leaves_nothing_to_delete(tokens, num_uses, left):
    text, record = make(tokens, num_uses=num_uses)

    tokens.use(record)

    assert (tokens.find_unchecked(text).num_uses, tokens.uncleared(9)) == (left, [])


def test_a_spent_token_is_listed_until_it_is_cleared(tokens):
    first, second = (tokens.use(make(tokens, num_uses=1)[1]) for _ in range(2))
    assert len(tokens.uncleared(1)) == 1

    tokens.mark_cleared(first.name)

    assert tokens.uncleared(9) == [second.name]


def test_the_last_use_of_a_parent_ends_its_children(tokens):
    _, parent = make(tokens, num_uses=1)
    _, child = make(tokens, parent=parent.name)

    tokens.use(parent)

    assert_revoked(tokens, child)


def assert_revoked(tokens, record):
    assert tokens.valid_until_ns(record) == 0
    assert tokens.lookup_accessor(record.accessor) is None
    assert tokens.find_to_revoke(record.accessor) is None


@pytest.mark.parametrize("ttls", [(10, 20, 30), (30, 10, 20), (30, 20, 10), (10, 0, 0), (0, 0, 10)])
def test_a_token_ends_with_the_first_expiry_in_its_chain(tokens, ttls):
    parent = ""
    for ttl in ttls:
        _, record = make(tokens, ttl_seconds=ttl, parent=parent)
        parent = record.name

    assert tokens.valid_until_ns(record) == at(10)


def test_a_cycle_of_parents_is_invalid(tokens):
    record = TokenRecord("self", "a" * 24, [], "p", at(0), parent="self")
    tokens.add(record)

    assert_revoked(tokens, record)


def test_a_token_without_its_parent_is_invalid(tokens):
    assert_revoked(tokens, make(tokens, parent="missing")[1])


def test_a_new_token_with_the_text_of_a_revoked_one_revives_no_children(tokens, view):
    _, parent = make(tokens, text="mine")
    _, child = make(tokens, parent=parent.name)
    tokens.remove(parent)
    view.now_ns += 1

    make(tokens, text="mine")

    assert_revoked(tokens, child)


@pytest.mark.parametrize("form", TOKEN_FORMS)
@pytest.mark.parametrize("end", ["remove", "release"])
def test_a_token_without_children_leaves_no_record(tokens, view, form, end):
    _, parent = make(tokens, form=DIRECT)
    _, child = make(tokens, parent=parent.name, form=form)

    getattr(tokens, end)(child)
    getattr(tokens, end)(parent)

    assert view.area(AREA_TOKENS).list() == []
    assert tokens.find_to_revoke(child.accessor) is None


def test_the_children_of_a_revoked_token_are_listed_in_pieces(tokens):
    _, parent = make(tokens)
    names = {make(tokens, parent=parent.name)[1].name for _ in range(3)}

    tokens.remove(parent)

    (some, has_more), (every, has_even_more) = tokens.children(parent.name, 2), tokens.children(parent.name, 9)
    assert (len(some), has_more, set(every), has_even_more) == (2, True, names, False)
    assert tokens.uncleared(9) == [parent.name]


def test_the_child_of_a_released_token_keeps_only_its_own_expiry(tokens):
    text, parent = make(tokens, ttl_seconds=10)
    _, child = make(tokens, ttl_seconds=60, parent=parent.name)

    tokens.release(parent)

    assert (tokens.lookup(text), tokens.valid_until_ns(child)) == (None, at(60))


def test_a_missing_child_does_not_become_an_orphan(tokens, view):
    tokens.make_orphan("missing", "parent")

    assert view.area(AREA_TOKENS).list() == []


def revoke_prefix(view, prefix):
    prefixes = [RevokedPrefix("other/", at(99)), RevokedPrefix(prefix, view.now_ns)]
    view.area(AREA_TOKENS).put("ended-prefixes", RevokedPrefixes(prefixes))


def test_a_revoked_login_ends_only_the_earlier_tokens_of_that_name_and_method(tokens, view):
    def of(name, path="auth/a/login", **more):
        return make(tokens, path=path, meta=name and {"user": name}, ttl_seconds=60, **more)[1]

    ended, others = of("Ada"), [of("bob"), of(None), of("ada", "auth/b/login")]
    logins = RevokedLogins(Selector("auth/a/", "user"), {"ada": view.now_ns, "bob": view.now_ns - 1}, [])

    store_revoked(view, RevokedPrefixes(logins=[logins]))

    assert (tokens.is_valid(ended), all(map(tokens.is_valid, others))) == (False, True)


def test_a_noted_ending_lasts_only_for_the_earlier_batch_tokens_of_that_name_and_method(tokens, view):
    def of(name, path="auth/a/b/login"):
        return make(tokens, path=path, meta={"user": name}, ttl_seconds=60, token_type="batch")[1]

    ended, others = of("Ada"), [of("bob"), of("eve"), of("ada", "auth/a/c/login"), of("ada", "auth/b/login")]

    note_ending(view.area(AREA_TOKENS), Selector("auth/a/b/", "user"), "ada", view.now_ns)
    note_ending(view.area(AREA_TOKENS), Selector("auth/a/b/", "user"), "bob", view.now_ns - 1)

    assert (tokens.is_valid(ended), all(map(tokens.is_valid, others))) == (False, True)


def test_a_user_with_the_name_of_everybody_does_not_repeat_the_ending_of_a_method(tokens, view):
    note_ending(view.area(AREA_TOKENS), Selector("auth/a/"), EVERYBODY, view.now_ns - 1)
    _, record = make(tokens, path="auth/a/login", meta={"user": "ada"}, ttl_seconds=60, token_type="batch")

    note_ending(view.area(AREA_TOKENS), Selector("auth/a/", "user"), EVERYBODY, view.now_ns)

    assert tokens.is_valid(record)


@pytest.mark.parametrize("token_type", ["service", "batch"])
@pytest.mark.parametrize(("ended_ns", "is_valid"), [(at(0) - 1, True), (at(0), False)])
def test_an_imported_token_ends_only_with_a_method_that_was_disabled_after_the_import(
    tokens, view, token_type, ended_ns, is_valid
):
    record = TokenRecord("", "", [], "auth/a/login", at(-60), type=token_type, imported_ns=at(0))

    if token_type == BATCH:
        note_ending(view.area(AREA_TOKENS), Selector("auth/a/"), EVERYBODY, ended_ns)
    else:
        store_revoked(view, RevokedPrefixes(logins=[RevokedLogins(Selector("auth/a/"), {EVERYBODY: ended_ns}, [])]))

    assert tokens.is_valid(record) is is_valid


def test_the_origins_of_a_token_count_towards_its_size(tokens):
    with pytest.raises(InvalidRequest, match="characters together"):
        make(tokens, origins=(Origin("auth/a/login", {"claim": "a" * RECORD_CHARACTERS_MAX}),))


def test_a_revoked_prefix_ends_the_earlier_tokens_below_it_and_their_children(tokens, view):
    _, parent = make(tokens, path="auth/a/login", ttl_seconds=60)
    others = [make(tokens, path=path)[1] for path in ("auth/ab/login", "auth/b/auth/a/login")]

    revoke_prefix(view, "auth/a/")
    view.now_ns += 1

    assert_revoked(tokens, tokens.renew(parent, at(90), is_at_maximum=False))
    assert_revoked(tokens, make(tokens, parent=parent.name)[1])
    assert all(map(tokens.is_valid, [*others, make(tokens, path="auth/a/login")[1]]))


# -- namespaces --


@pytest.mark.parametrize("form", TOKEN_FORMS)
def test_a_service_token_is_found_only_in_its_namespace(tokens, view, form):
    team, other = Tokens(below(view)), Tokens(below(view, "team02"))

    text, record = make(team, form=form)

    assert {each[-7:] for each in (text, record.name, record.accessor, record.lease_id)} == {".team01"}
    assert team.lookup(text) == team.lookup_accessor(record.accessor) == record
    assert [team.lookup(text[:-7]), tokens.lookup(text), other.lookup(text)] == [None] * 3


def test_a_batch_token_is_not_found_without_the_suffix_of_its_namespace(tokens, view):
    team, other = Tokens(below(view)), Tokens(below(view, "team02"))

    text, record = make(team, token_type=BATCH, ttl_seconds=60)

    assert (text[-7:], team.lookup(text)) == (".team01", record)
    assert [tokens.lookup(text[:-7]), tokens.lookup(text), other.lookup(text[:-7] + ".team02")] == [None] * 3


def test_a_suffix_does_not_move_a_batch_token_into_a_namespace(tokens, view):
    text, _ = make(tokens, token_type=BATCH, ttl_seconds=60)

    assert Tokens(below(view)).lookup(text + ".team01") is None


@pytest.mark.parametrize("level", range(3))
def test_each_ancestor_is_judged_by_the_revoked_prefixes_of_its_own_namespace(view, level):
    views, parent = [view, below(view), below(below(view), "inner1")], ""
    for number, each in enumerate(views):
        _, record = make(Tokens(each), path=f"auth/{number}/login", parent=parent)
        parent = record.name
    revoke_prefix(views[level - 1], f"auth/{level}/")
    assert Tokens(views[2]).valid_until_ns(record) == NEVER_NS

    revoke_prefix(views[level], f"auth/{level}/")

    assert_revoked(Tokens(views[2]), record)


def test_children_are_indexed_in_the_namespace_of_their_parent(tokens, view):
    team, (_, parent) = Tokens(below(view)), make(tokens)
    removed, orphan, kept = (make(team, parent=parent.name)[1] for _ in range(3))

    team.remove(removed)
    team.make_orphan(orphan.name, parent.name)

    assert tokens.children(parent.name, 9) == ([kept.name], False)
    assert team.lookup_accessor(orphan.accessor) == structs.replace(orphan, parent="")


def test_ancestors_in_other_namespaces_count_for_the_limit(tokens, view):
    for number in range(1, 128):
        view.area(AREA_TOKENS).put(str(number), TokenRecord(str(number), "", [], "p", 0, parent=str(number - 1 or "")))
    assert tokens.is_valid(make(tokens, parent="126")[1])

    with pytest.raises(InvalidRequest, match="ancestors"):
        make(Tokens(below(view)), parent="127")


# -- steps of the clock --


def test_a_pause_ends_a_token_but_leaves_it_to_revocation(tokens, view):
    text, record = make(tokens, ttl_seconds=60)

    pause(view, 59)

    assert (tokens.lookup(text), tokens.lookup_accessor(record.accessor)) == (None, None)
    assert (tokens.valid_until_ns(record), tokens.valid_until_ns(record, ignores_steps=True)) == (at(1), at(60))
    assert not tokens.is_beyond_revival(record)
    assert tokens.find_to_revoke(record.accessor) == record


def test_an_expired_token_is_beyond_revival_but_can_be_revoked(tokens, view):
    _, record = make(tokens, ttl_seconds=60)

    view.now_ns = at(60)

    assert tokens.is_beyond_revival(record)
    assert tokens.find_to_revoke(record.accessor) == record


def test_a_pause_shortens_a_later_token_only_through_its_parent(tokens, view):
    _, parent = make(tokens, ttl_seconds=60)
    pause(view, 20)

    orphan, child = (make(tokens, ttl_seconds=60, parent=each)[1] for each in ("", parent.name))

    assert (tokens.valid_until_ns(orphan), tokens.valid_until_ns(child)) == (at(61), at(40))


@pytest.mark.parametrize(("is_at_maximum", "corrected"), [(False, 80), (True, 100)])
def test_a_correction_extends_only_a_renewal_that_the_maximum_age_has_cut(tokens, view, is_at_maximum, corrected):
    _, record = make(tokens, ttl_seconds=60)
    pause(view, 20)
    record = tokens.renew(tokens.renew(record, at(70), is_at_maximum=False), at(80), is_at_maximum=is_at_maximum)
    assert tokens.valid_until_ns(record) == at(80)

    pause(view, -20)

    assert tokens.valid_until_ns(record) == at(corrected)


@pytest.mark.parametrize(("imported_ns", "created"), [(0, -25), (at(1), -5)])
def test_each_time_of_a_token_moves_by_the_pauses_after_it_was_set(view, imported_ns, created):
    record = TokenRecord("n", "a", [], "p", at(0), expires_ns=at(60), renewed_ns=at(1), imported_ns=imported_ns)
    assert record.by_wall_clock(view) is record

    pause(view, 20)
    pause(view, 5)

    moved = structs.replace(record, created_ns=at(created), renewed_ns=at(-4), expires_ns=at(55))
    assert record.by_wall_clock(view) == moved


# -- batch tokens --


def forged(view, label=b"conclave batch token", **fields):
    """Return a batch token as anybody with the active key can make it."""
    record = structs.replace(TokenRecord("", "", ["a"], "p", at(0), type=BATCH), **fields)
    return "hvb." + text_of(
        view.barrier.encrypt_record(blake2b(label, digest_size=32).digest(), msgpack.encode(record))
    )


def rotate(view):
    view.barrier = Barrier(view.barrier.keyring.rotate(view.now_ns))
    view.directories.clear()
    close_earlier_terms(view, view.barrier.keyring)
    return Tokens(view)


@pytest.mark.parametrize("path", ["p" * length for length in range(1, 7)])
def test_the_format_of_a_batch_token_never_changes(tokens, view, path):
    assert tokens.lookup(forged(view, path=path)) == TokenRecord("", "", ["a"], path, at(0), type="batch")


@pytest.mark.parametrize(
    "fields",
    [
        {"policies": ["a", "root"]},
        {"type": "service"},
        {"type": ""},
        {"name": "n"},
        {"accessor": "a"},
        {"path": 1},
        {"label": b""},
    ],
)
def test_a_forged_batch_token_is_neither_root_nor_a_service_token(tokens, view, fields):
    assert tokens.find_unchecked(forged(view, **fields)) is None


@pytest.mark.parametrize("noise", ["!!!!", "éééé"])
def test_a_batch_token_with_other_characters_is_no_token(tokens, view, noise):
    text = forged(view)

    assert tokens.lookup(text[:20] + noise + text[20:]) is None


def test_a_batch_token_carries_no_data_for_renewals(tokens):
    text, _ = make(tokens, token_type=BATCH, evidence="password", groups=["g"])

    assert (tokens.lookup(text).evidence, tokens.lookup(text).groups) == ("", None)


def test_no_batch_token_is_too_long_to_be_found(tokens):
    sample, _ = make(tokens, token_type=BATCH, display_name="x" * 1000)
    longest = "x" * (1000 + (16_384 - 4) * 3 // 4 - (len(sample) - 4) * 3 // 4)
    assert tokens.lookup(make(tokens, token_type=BATCH, display_name=longest)[0])

    with pytest.raises(InvalidRequest, match="create a service token"):
        make(tokens, token_type=BATCH, display_name=longest + "x")


@pytest.mark.parametrize(("claimed_ns", "end_ns"), [(0, at(70)), (at(71), at(70)), (at(60), at(60)), (1, 1)])
def test_forgeries_with_a_replaced_key_end_soon_after_its_last_genuine_token(tokens, view, claimed_ns, end_ns):
    start_bounds(view)
    make(tokens, token_type=BATCH, ttl_seconds=60)
    text = forged(view, expires_ns=claimed_ns)

    assert rotate(view).find_unchecked(text).expires_ns == end_ns


def test_a_revoked_key_validates_no_batch_token(view):
    text = forged(view)
    tokens = rotate(view)

    revoke_batch_tokens(view, 2)

    assert tokens.find_unchecked(text) is None
    assert tokens.lookup(forged(view))


@pytest.mark.parametrize(("claimed_ns", "end"), [(at(60), 40), (0, 50)])
def test_a_date_after_the_replacement_of_its_key_saves_no_batch_token_from_a_pause(tokens, view, claimed_ns, end):
    start_bounds(view)
    make(tokens, token_type=BATCH, ttl_seconds=60)
    text = forged(view, created_ns=at(30), expires_ns=claimed_ns)
    tokens = rotate(view)
    assert tokens.lookup(text).created_ns == at(30)

    pause(view, 20)

    assert tokens.valid_until_ns(tokens.lookup(text)) == at(end)


def test_a_forged_renewal_saves_no_batch_token_from_a_pause(tokens, view):
    start_bounds(view)
    make(tokens, token_type=BATCH, ttl_seconds=60)
    text = forged(view, renewed_ns=at(30))
    tokens = rotate(view)

    pause(view, 20)

    assert tokens.valid_until_ns(tokens.lookup(text)) == at(50)


# -- imported tokens --


@pytest.fixture
def imported(view):
    view.area(AREA_TOKENS).put("imported-keys", KEYS)
    return Tokens(view)


@pytest.mark.parametrize("form", [long_form, jwt_form])
def test_only_an_imported_token_has_other_forms(tokens, form):
    text, record = make(tokens)
    assert [tokens.lookup(form(each)) for each in (text, "x" * 28)] == [None, None]

    tokens.add(structs.replace(record, is_imported=True))

    assert tokens.lookup(form(text)).name == record.name


def test_an_imported_batch_token_keeps_its_limits(imported):
    plain = TokenRecord("", "", ["a"], "auth/token/create", at(-60), 100, at(40), type=BATCH, imported_ns=at(0))
    text = batch_form({6: message({1: b"k", 2: b"v"}), 7: b"d", 12: b"r", 14: b"e", 15: b"::1"})

    assert imported.lookup(batch_form()) == imported.lookup(batch_form().removeprefix("hv")) == plain
    assert imported.lookup(text) == structs.replace(
        plain, meta={"k": "v"}, display_name="d", role="r", entity_id="e", bound_cidrs=["::1"]
    )


@pytest.mark.parametrize(("created_ns", "is_valid"), [(at(-59) - 1, True), (at(-59), False)])
def test_an_imported_batch_token_needs_a_parent_from_its_second_or_before(imported, created_ns, is_valid):
    imported.add(TokenRecord(name_of("parent"), "a" * 24, [], "p", created_ns))

    assert bool(imported.lookup(batch_form({3: b"parent"}))) is is_valid


def test_an_imported_batch_token_stays_in_its_namespace(imported, view):
    text = batch_form({16: b"team01"})

    assert Tokens(below(view)).lookup(text + ".team01")
    assert imported.lookup(text) is None


def test_a_batch_token_of_another_source_is_no_token(imported):
    assert imported.lookup(batch_form(key=bytes(32))) is None


def test_an_imported_batch_token_ends_with_the_imported_keys(imported, view):
    pause(view, 20)

    record = imported.lookup(batch_form({10: 9999 * SECOND}))

    assert imported.valid_until_ns(record) == imported_keys_until_ns(view) == at(980)


@pytest.mark.parametrize(("revoked_ns", "until_ns"), [(at(0), at(1000)), (at(0) + 1, 0)])
def test_a_revocation_ends_the_keys_of_earlier_imports(imported, view, revoked_ns, until_ns):
    store_fixed(view, ENDED_KEY, Ended(imports_ns=revoked_ns))

    assert imported_keys_until_ns(view) == until_ns
    assert bool(imported.lookup(batch_form())) is bool(until_ns)
