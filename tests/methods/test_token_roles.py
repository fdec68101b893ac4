"""auth/token/roles: their fields, and the tokens that they create; rules measured on a real server."""

from typing import Any

import pytest

from conclave.sdk.engine import Auth, Response
from tests.clients import auth_of, client, rejection
from tests.methods.test_tokens import creator, role_token, warnings_of
from tests.support.fakes import data_of


def test_a_role_is_written_field_by_field_and_read() -> None:
    with client() as vault:
        vault.write("auth/token/roles/r", {"allowed_policies": "p1,Default", "token_period": "1h"})
        vault.write("auth/token/roles/r", {"orphan": True})

        assert vault.data("auth/token/roles/r") == {
            "allowed_entity_aliases": None,
            "allowed_policies": ["default", "p1"],
            "allowed_policies_glob": [],
            "disallowed_policies": [],
            "disallowed_policies_glob": [],
            "explicit_max_ttl": 0,
            "name": "r",
            "orphan": True,
            "path_suffix": "",
            "period": 0,
            "renewable": True,
            "token_explicit_max_ttl": 0,
            "token_no_default_policy": False,
            "token_period": 3600,
            "token_type": "default-service",
        }
        assert vault.keys("auth/token/roles") == ["r"]


def test_older_names_are_shown_by_who_uses_them() -> None:
    with client() as vault:
        vault.write("auth/token/roles/r", {"period": "1h", "bound_cidrs": "10.0.0.1"})
        shown = vault.data("auth/token/roles/r")
        assert (shown["period"], shown["token_period"], shown["bound_cidrs"]) == (3600, 3600, ["10.0.0.1"])

        vault.write("auth/token/roles/r", {"token_period": "2h"})
        shown = vault.data("auth/token/roles/r")
        assert (shown["period"], shown["token_period"]) == (0, 7200)


def test_what_a_role_says_without_effect_is_warned_of() -> None:
    with client() as vault:
        twice = vault.write("auth/token/roles/r", {"period": "2h", "token_period": "1h", "bound_cidrs": []})
        too_long = vault.write("auth/token/roles/r", {"explicit_max_ttl": "2000h"})

    assert warnings_of(twice) == [
        "Both 'token_period' and deprecated 'period' value supplied, ignoring the deprecated value"
    ]
    assert [text[:38] for text in warnings_of(too_long)] == ["Given explicit max TTL of 7200000 is g"]


def test_a_deleted_role_gives_no_tokens() -> None:
    with client() as vault:
        vault.write("auth/token/roles/r", {})

        deleted = vault.delete("auth/token/roles/r")
        assert isinstance(deleted, Response)
        assert (deleted.data, deleted.has_only_advice, len(deleted.warnings)) == (None, True, 1)

        assert rejection(vault.read("auth/token/roles/r")) == "NotFound"
        assert rejection(vault.write("auth/token/create/r")) == "InvalidRequest: unknown role r"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"path_suffix": "a/b"}, r"given role path suffix contains invalid characters; must match \w[\w-.]+\w"),
        ({"path_suffix": "ok..x"}, "error registering path suffix: path cannot contain parent references"),
        ({"token_type": "zz"}, "invalid 'token_type' value \"zz\""),
        ({"token_num_uses": -1}, "error parsing role fields: 'token_num_uses' cannot be negative"),
        (
            {"token_type": "batch"},
            "'token_type' cannot be 'batch' when role is set to generate non-orphan tokens",
        ),
        (
            {"token_type": "batch", "orphan": True, "token_period": "1h"},
            "'token_type' cannot be 'batch' when role is set to generate periodic tokens",
        ),
    ],
)
def test_a_role_that_makes_no_sense_is_rejected(fields: dict[str, Any], message: str) -> None:
    with client() as vault:
        assert rejection(vault.write("auth/token/roles/r", fields)) == f"InvalidRequest: {message}"


@pytest.mark.parametrize(
    ("role", "fields", "policies"),
    [
        ({"allowed_policies": "p1,p2"}, {}, ["default", "p1", "p2"]),
        ({"allowed_policies": "p1,p2"}, {"policies": ["p1"]}, ["default", "p1"]),
        ({"allowed_policies": "p1"}, {"policies": ["P1"], "no_default_policy": True}, ["p1"]),
        ({"allowed_policies": "p1", "token_no_default_policy": True}, {}, ["p1"]),
        ({"allowed_policies_glob": "x*"}, {"policies": ["xa"]}, ["default", "xa"]),
        ({"allowed_policies_glob": "x*"}, {}, ["default"]),
        ({"disallowed_policies": "zz"}, {"policies": ["a"]}, ["a", "default"]),
        ({"disallowed_policies": "default"}, {"policies": ["a"]}, ["a"]),
        ({}, {}, ["default", "maker"]),
    ],
)
def test_a_role_says_which_policies_its_tokens_have(
    role: dict[str, Any], fields: dict[str, Any], policies: list[str]
) -> None:
    with client() as vault:
        assert auth_of(role_token(vault, role, creator(vault), **fields)).policies == policies


@pytest.mark.parametrize(
    ("role", "policy", "message"),
    [
        (
            {"allowed_policies": "p1"},
            "p2",
            (
                'token policies (["default" "p2"]) must be subset of the role\'s allowed policies (["default" "p1"]) '
                "or glob policies ([])"
            ),
        ),
        (
            {"allowed_policies_glob": "x*"},
            "ya",
            (
                'token policies (["default" "ya"]) must be subset of the role\'s allowed policies (["default"]) '
                'or glob policies (["x*"])'
            ),
        ),
        ({"disallowed_policies": "zz"}, "zz", 'token policy "zz" is disallowed by this role'),
        ({"disallowed_policies_glob": "z*"}, "zz", 'token policy "zz" is disallowed by this role'),
        ({"allowed_policies": "p1", "disallowed_policies": "p1"}, "p1", 'token policy "p1" is disallowed by this role'),
        ({}, "p9", "child policies must be subset of parent"),
        ({"allowed_policies": "root"}, "root", "root tokens may not be created without parent token being root"),
    ],
)
def test_a_role_rejects_other_policies(role: dict[str, Any], policy: str, message: str) -> None:
    with client() as vault:
        rejected = role_token(vault, role, creator(vault), policies=[policy])

        assert rejection(rejected) == f"InvalidRequest: {message}"


def test_whether_a_token_of_a_role_has_a_parent_is_for_the_role_to_say() -> None:
    with client() as vault:
        child = role_token(vault, {"orphan": False}, creator(vault), no_parent=True)
        orphan = role_token(vault, {"orphan": True}, creator(vault), no_parent=True)

        assert (auth_of(child).orphan, auth_of(orphan).orphan) == (False, True)
        assert "'no_parent' has no effect" in warnings_of(child)[0]


def test_a_token_says_by_which_role_it_was_made() -> None:
    with client() as vault:
        made = auth_of(
            role_token(vault, {"path_suffix": "suf", "orphan": True, "token_period": "1h"}, policies=["default"])
        )

        looked_up = data_of(vault.write("auth/token/lookup", {"token": made.client_token}))

        assert (looked_up["path"], looked_up["role"]) == ("auth/token/create/r/suf", "r")
        assert (made.orphan, made.lease_duration, looked_up["period"]) == (True, 3600, 3600)


@pytest.mark.parametrize(
    ("role", "fields", "lease", "warning"),
    [
        (
            {"token_explicit_max_ttl": "30m"},
            {"explicit_max_ttl": "10m"},
            600,
            "Explicit max TTL specified both during creation call and in role; using the lesser value of 600 seconds",
        ),
        (
            {"token_period": "1h"},
            {"period": "3h"},
            3600,
            "Period specified both during creation call and in role; using the lesser value of 3600 seconds",
        ),
    ],
)
def test_of_two_bounds_the_lesser_counts(
    role: dict[str, Any], fields: dict[str, Any], lease: int, warning: str
) -> None:
    with client() as vault:
        made = role_token(vault, role, policies=["default"], **fields)

        assert auth_of(made).lease_duration == lease
        assert warnings_of(made)[0] == warning


@pytest.mark.parametrize(("asked", "given"), [(0, 5), (2, 2), (9, 5)])
def test_uses_are_bounded_by_the_role(asked: int, given: int) -> None:
    with client() as vault:
        assert auth_of(role_token(vault, {"token_num_uses": 5}, num_uses=asked)).num_uses == given


@pytest.mark.parametrize(
    ("role_type", "asked", "given"),
    [
        ("service", "batch", "service"),
        ("default-service", "batch", "batch"),
        ("default-batch", "", "batch"),
        ("default-batch", "service", "service"),
    ],
)
def test_the_type_of_a_token_is_the_roles_or_a_default(role_type: str, asked: str, given: str) -> None:
    with client() as vault:
        made = role_token(vault, {"token_type": role_type}, policies=["default"], type=asked)

        assert auth_of(made).token_type == given


def test_a_token_can_be_used_only_from_where_its_role_says() -> None:
    with client() as vault:
        token = auth_of(role_token(vault, {"token_bound_cidrs": "10.0.0.0/8"}, policies=["default"])).client_token

        rejected = vault.read("auth/token/lookup-self", token=token, remote_address="192.0.2.1")

        assert rejection(rejected) == "PermissionDenied: permission denied"
        assert vault.data("auth/token/lookup-self", token=token, remote_address="10.1.2.3")["bound_cidrs"]


def test_a_role_can_make_tokens_for_somebody() -> None:
    with client() as vault:
        role = {"allowed_entity_aliases": "Bob, team-*"}

        rejected = role_token(vault, role, policies=["default"], entity_alias="eve")
        bob = auth_of(role_token(vault, role, policies=["default"], entity_alias="BOB"))
        again = auth_of(role_token(vault, role, policies=["default"], entity_alias="bob"))

        assert rejection(rejected) == "InvalidRequest: invalid 'entity_alias' value"
        assert bob.entity_id == again.entity_id != ""


def test_a_root_token_has_no_bounds_of_place() -> None:
    with client() as vault:
        made: Auth = auth_of(role_token(vault, {"token_bound_cidrs": "10.0.0.0/8"}))

        assert made.policies == ["root"]
        assert "bound_cidrs" not in vault.data(
            "auth/token/lookup-self", token=made.client_token, remote_address="192.0.2.1"
        )


def test_policies_of_the_entity_are_told_with_the_tokens_own() -> None:
    with client() as vault:
        made = auth_of(
            role_token(vault, {"allowed_entity_aliases": "bob"}, policies=["own"], entity_alias="bob", ttl="1h")
        )
        vault.write(f"identity/entity/id/{made.entity_id}", {"policies": ["theirs"]})

        renewed = auth_of(vault.write("auth/token/renew", {"token": made.client_token}))
        looked_up = data_of(vault.write("auth/token/lookup", {"token": made.client_token}))

        assert (renewed.policies, renewed.token_policies) == (["default", "own", "theirs"], ["default", "own"])
        assert (looked_up["policies"], looked_up["identity_policies"]) == (["default", "own"], ["theirs"])


@pytest.mark.parametrize(
    ("capability", "allowed"), [("create", ["roles/new"]), ("update", ["roles/old", "create", "create/old"])]
)
def test_only_a_new_role_needs_the_capability_create(capability: str, allowed: list[str]) -> None:
    with client() as vault:
        vault.write("auth/token/roles/old", {})
        vault.write("sys/policy/p", {"policy": f'path "auth/token/*" {{ capabilities = ["{capability}"] }}'})
        token = auth_of(vault.write("auth/token/create", {"policies": ["p"]})).client_token

        paths = ("roles/new", "roles/old", "create", "create/old")
        outcomes = {path: vault.write(f"auth/token/{path}", {}, token=token) for path in paths}

        assert [path for path in paths if isinstance(outcomes[path], Response)] == allowed
