"""Token roles: the policies and types that they give, their globs, and their fields."""

import re

import pytest
from hypothesis import given
from hypothesis.strategies import lists, text
from msgspec import structs

from conclave.core.tokens.roles import NAMES_MAX, RoleFields, TokenRole, _fits, _parts, merged, role_warnings
from conclave.sdk.errors import InvalidRequest
from tests.clients import auth_of, client, rejection

SMALL = text("ab*?[", max_size=6)


@given(text("ab?[", max_size=8), lists(SMALL, max_size=4))
def test_a_star_stands_for_any_text_and_nothing_else_has_a_meaning(name: str, globs: list[str]) -> None:
    patterns = [".*".join(map(re.escape, glob.split("*"))) for glob in globs]

    assert _fits(name, globs) is any(re.fullmatch(pattern, name) for pattern in patterns)


def test_a_long_list_of_globs_is_taken_apart_once() -> None:
    globs = [f"team-{number}-*" for number in range(NAMES_MAX)]
    _parts.cache_clear()

    assert not any(_fits(f"policy-{number}", globs) for number in range(256))

    assert _parts.cache_info().misses == 1


@pytest.mark.parametrize(("role_type", "wanted"), [("default-service", "batch"), ("default-batch", "")])
def test_a_role_with_a_use_limit_gives_no_batch_token(role_type: str, wanted: str) -> None:
    with client() as vault:
        vault.write("auth/token/roles/a", {"token_num_uses": 2, "token_type": role_type})

        assert "token_num_uses" in rejection(vault.write("auth/token/create/a", {"type": wanted, "policies": ["a"]}))
        assert auth_of(vault.write("auth/token/create/a", {"type": "service", "policies": ["a"]})).num_uses == 2


def test_a_batch_token_keeps_the_other_limits_of_its_role() -> None:
    with client() as vault:
        vault.write("auth/token/roles/a", {"token_explicit_max_ttl": 60, "token_bound_cidrs": ["10.0.0.0/8"]})

        token = auth_of(vault.write("auth/token/create/a", {"type": "batch", "policies": ["a"], "ttl": "1h"}))

        assert token.lease_duration == 60
        assert "denied" in rejection(vault.read("auth/token/lookup-self", token=token.client_token))


NEW = TokenRole("r")
LISTS = ("allowed_policies", "allowed_policies_glob", "disallowed_policies", "disallowed_policies_glob")
BATCH_ROLE = {"token_type": "batch", "orphan": True, "renewable": False}
OLDER = [("period", 5, 7), ("explicit_max_ttl", 5, 7), ("bound_cidrs", ["::1"], ["::2"])]


def written(before=NEW, **fields):
    return merged(before, RoleFields(**fields))


@pytest.mark.parametrize(
    ("glob", "matching", "others"),
    [
        ("ab", "ab AB", "a abc cab"),
        ("a*", "a ab", "ba"),
        ("a*a", "aa aba", "a ab ba"),
        ("*a*", "a bab", "b"),
        ("a*a*a", "aaa ababa", "aa aba"),
        ("*ab*ba*", "abba", "aba baab"),
    ],
)
def test_the_parts_of_a_glob_match_in_order_without_overlap(glob, matching, others):
    _parts.cache_clear()
    role = written(allowed_entity_aliases=[glob, "z"])

    assert list(filter(role.allows_alias, f"{matching} {others}".split())) == matching.split()


def test_a_role_allows_no_alias_by_default():
    assert not NEW.allows_alias("a")


@pytest.mark.parametrize("field", [*LISTS, "allowed_entity_aliases"])
def test_each_list_of_policies_makes_a_role_restrict_them(field):
    assert written(**{field: ["a"]}).bounds_policies is (field in LISTS)


@pytest.mark.parametrize(
    ("fields", "wanted", "expected"),
    [
        ({"allowed_policies": ["a", "b"]}, [], "a b default"),
        ({"allowed_policies": ["a", "b"]}, [" A", ""], "a default"),
        ({"allowed_policies_glob": ["a*"]}, [], "default"),
        ({"allowed_policies_glob": ["a*"]}, ["ab"], "ab default"),
        ({"disallowed_policies": ["a"]}, [], "default own"),
        ({"disallowed_policies": ["a"]}, ["ab"], "ab default"),
        ({"disallowed_policies": ["default"]}, [], "own"),
        ({"disallowed_policies_glob": ["d*"]}, [], "own"),
        ({"token_no_default_policy": True}, [], "own"),
    ],
)
def test_a_role_gives_the_wanted_policies_or_its_own_or_the_callers(fields, wanted, expected):
    assert written(**fields).policies(wanted, ["own"], no_default=False) == expected.split()


def test_a_request_can_omit_the_default_policy():
    assert written(allowed_policies=["a"]).policies([], [], no_default=True) == ["a"]


@pytest.mark.parametrize(
    ("fields", "wanted", "message"),
    [
        ({"allowed_policies": ["a"]}, ["a", "ab"], '(["a" "ab" "default"]) must be subset'),
        ({"allowed_policies": ["a"]}, ["own"], "subset"),
        ({"allowed_policies": ["a"]}, ["a", "Root"], "subset"),
        ({"allowed_policies": ["a*"]}, ["ab"], "subset"),
        ({"allowed_policies": ["a"], "token_no_default_policy": True}, ["default"], "subset"),
        ({"allowed_policies_glob": ["a*"]}, ["b"], "subset"),
        ({"disallowed_policies": ["z"]}, ["a", " Z"], '"z" is disallowed'),
        ({"disallowed_policies": ["own"]}, [], '"own" is disallowed'),
        ({"allowed_policies": ["ab"], "disallowed_policies_glob": ["a*"]}, [], '"ab" is disallowed'),
    ],
)
def test_a_role_gives_no_policy_beyond_its_lists(fields, wanted, message):
    with pytest.raises(InvalidRequest, match=re.escape(message)):
        written(**fields).policies(wanted, ["own"], no_default=False)


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("service", "service service service"),
        ("batch", "batch batch batch"),
        ("default-batch", "batch service batch"),
        ("", "service service batch"),
    ],
)
def test_a_request_overrides_only_a_default_type(kind, expected):
    role = written(**BATCH_ROLE | {"token_type": kind})

    assert [role.token_type(wanted) for wanted in ("", "service", "batch")] == expected.split()


def test_a_new_role_shows_its_defaults():
    fields = {"name": "r", "allowed_entity_aliases": None, "orphan": False, "renewable": True, "path_suffix": ""}
    fields |= {"token_no_default_policy": False, "token_type": "default-service", **{each: [] for each in LISTS}}
    fields |= {"period": 0, "token_period": 0, "explicit_max_ttl": 0, "token_explicit_max_ttl": 0}

    assert written().describe() == fields


def test_a_role_shows_its_fields_and_keeps_those_that_a_write_omits():
    fields = {each: [each] for each in (*LISTS, "allowed_entity_aliases")}
    fields |= {"orphan": True, "renewable": False, "path_suffix": "v1.2", "token_type": "service", "token_period": 1}
    fields |= {"token_explicit_max_ttl": 2, "token_num_uses": 3, "token_bound_cidrs": ["::1"]}
    fields |= {"token_no_default_policy": True}

    role = written(written(**fields))

    assert role.describe() == fields | {"name": "r", "period": 0, "explicit_max_ttl": 0}


def test_an_empty_value_clears_a_field():
    role = written(allowed_policies=["a"], orphan=True, token_period=1, token_bound_cidrs=["::1"])

    assert written(role, allowed_policies=[], orphan=False, token_period=0, token_bound_cidrs=[]) == NEW


def test_the_names_of_a_list_are_normalized():
    assert written(disallowed_policies=["b", " A", "", "a"] * 256) == structs.replace(
        NEW, disallowed_policies=["a", "b"]
    )


@pytest.mark.parametrize(("older", "value"), [each[:2] for each in OLDER])
def test_a_field_that_was_set_by_its_older_name_is_shown_with_both(older, value):
    shown = written(written(**{older: value})).describe()

    assert shown == NEW.describe() | {older: value, f"token_{older}": value}


@pytest.mark.parametrize(("older", "ignored", "value"), OLDER)
def test_the_newer_name_of_a_field_wins_with_a_warning(older, ignored, value):
    old, new = {older: ignored}, {f"token_{older}": value}

    role = written(written(**old), **old, **new)

    assert role.describe() == NEW.describe() | new
    assert [len(role_warnings(role, RoleFields(**sent), 7)) for sent in (old, new, old | new)] == [0, 0, 1]


def test_an_explicit_maximum_beyond_that_of_the_mount_gets_a_warning():
    (warning,) = role_warnings(written(token_explicit_max_ttl=8), RoleFields(), 7)

    assert "explicit max TTL of 8 is greater" in warning


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"token_type": "other"}, "invalid 'token_type'"),
        ({"token_num_uses": -1}, "negative"),
        ({"path_suffix": "abc/def"}, "invalid characters"),
        ({"path_suffix": "abcé"}, "invalid characters"),
        ({"path_suffix": "a..b"}, "parent references"),
        ({"token_bound_cidrs": ["nowhere"]}, "parsing address"),
        ({"allowed_policies": ["a"] * 1025}, "at most 1024"),
        (BATCH_ROLE | {"orphan": False}, "non-orphan"),
        (BATCH_ROLE | {"token_period": 1}, "periodic"),
        (BATCH_ROLE | {"renewable": True}, "renewable"),
        (BATCH_ROLE | {"token_explicit_max_ttl": 1}, "explicit max TTL"),
        (BATCH_ROLE | {"token_num_uses": 1}, "number of uses"),
    ],
)
def test_an_invalid_role_is_rejected(fields, message):
    with pytest.raises(InvalidRequest, match=message):
        written(**fields)
