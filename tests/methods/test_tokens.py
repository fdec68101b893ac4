"""auth/token/: creation, lookup, renewal and revocation of tokens; rules measured on a real server."""

from typing import Any

import pytest

from conclave.core.leases.revocation import clear_step
from conclave.sdk.engine import Response
from conclave.sdk.errors import PermissionDenied
from conclave.sdk.listing import PIECE_NAMES
from tests.clients import DEAD_TOKEN, Client, auth_of, client, is_done, rejection
from tests.support.fakes import data_of
from tests.support.old_layouts import TOKEN_FORMS, tokens_in_form

MAY_CREATE = 'path "auth/token/create*" { capabilities = ["create", "update"] }'
MAY_CREATE_ALL = 'path "auth/token/create*" { capabilities = ["create", "update", "sudo"] }'
DAY_32 = 2_764_800


def warnings_of(outcome: Any) -> list[str]:
    assert isinstance(outcome, Response), outcome
    return outcome.warnings


def creator(vault: Client, document: str = MAY_CREATE, **fields: Any) -> str:
    """Return a token that may make tokens."""
    vault.write("sys/policies/acl/maker", {"policy": document})
    return vault.new_token(**({"policies": ["maker"]} | fields)).client_token


def role_token(vault: Client, role: dict[str, Any], token: str = "", **fields: Any) -> Any:
    """Write a role and ask for a token through it."""
    assert is_done(vault.write("auth/token/roles/r", role))
    return vault.write("auth/token/create/r", fields, token=token or vault.fake.root)


# -- what a token is like --


@pytest.mark.parametrize("name", ["response-wrapping", " Response-Wrapping"])
def test_nobody_makes_a_wrapping_token_by_hand(name: str) -> None:
    with client() as vault:
        outcome = vault.write("auth/token/create", {"policies": [name], "no_default_policy": True})

        assert rejection(outcome) == 'InvalidRequest: cannot assign policy "response-wrapping"'


def test_a_child_of_root_is_root_without_an_end() -> None:
    with client() as vault:
        auth = vault.new_token()

        assert (auth.policies, auth.lease_duration, auth.renewable, auth.orphan) == (["root"], 0, False, False)


def test_a_token_has_what_was_asked_for() -> None:
    with client() as vault:
        made = vault.write(
            "auth/token/create",
            {"policies": ["P1"], "ttl": "1h", "num_uses": 3, "meta": {"a": "b"}, "display_name": "d n!!"},
        )
        auth = auth_of(made)

        assert auth.policies == ["default", "p1"]
        assert (auth.lease_duration, auth.renewable, auth.num_uses, auth.metadata) == (3600, True, 3, {"a": "b"})
        assert warnings_of(made) == ['Policy "p1" does not exist']
        looked_up = data_of(vault.write("auth/token/lookup", {"token": auth.client_token}))
        assert (looked_up["display_name"], looked_up["path"]) == ("token-d-n-", "auth/token/create")


@pytest.mark.parametrize("meta", [None, {}])
def test_a_token_keeps_empty_metadata_apart_from_none(meta: dict[str, str] | None) -> None:
    with client() as vault:
        auth = auth_of(vault.write("auth/token/create", {"meta": meta}))

        assert auth.metadata == meta
        assert data_of(vault.write("auth/token/lookup", {"token": auth.client_token}))["meta"] == meta


def test_the_first_root_token_says_less_of_itself() -> None:
    with client() as vault:
        looked_up = vault.data("auth/token/lookup-self")

        assert looked_up["path"] == "auth/token/root"
        assert not {"issue_time", "renewable", "last_renewal"} & set(looked_up)
        assert (looked_up["ttl"], looked_up["expire_time"], looked_up["display_name"]) == (0, None, "root")


def test_a_lookup_by_accessor_hides_the_text() -> None:
    with client() as vault:
        made = vault.new_token(policies=["default"])

        assert data_of(vault.write("auth/token/lookup-accessor", {"accessor": made.accessor}))["id"] == ""


def test_uses_are_counted_down_and_then_over() -> None:
    with client() as vault:
        token = vault.new_token(policies=["default"], num_uses=2).client_token

        assert vault.data("auth/token/lookup-self", token=token)["num_uses"] == 1
        assert vault.data("auth/token/lookup-self", token=token)["num_uses"] == -1
        assert rejection(vault.read("auth/token/lookup-self", token=token)) == DEAD_TOKEN


def test_a_batch_token_has_no_accessor_and_cannot_be_renewed_or_revoked() -> None:
    with client() as vault:
        auth = vault.new_token(policies=["default"], type="batch", ttl="10m")

        assert (auth.accessor, auth.token_type, auth.renewable, auth.lease_duration) == ("", "batch", False, 600)
        for path, word in (("renew-self", "renewed"), ("revoke-self", "revoked")):
            rejected = vault.write(f"auth/token/{path}", token=auth.client_token)
            assert rejection(rejected) == f"InvalidRequest: batch tokens cannot be {word}"


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"type": "zz"}, "invalid 'token_type' value"),
        ({"type": "batch"}, "batch tokens cannot be root tokens"),
        ({"type": "batch", "num_uses": 1}, 'batch tokens cannot have "num_uses" set'),
        ({"type": "batch", "period": "1h"}, 'batch tokens cannot have "period" set'),
        ({"type": "batch", "explicit_max_ttl": "1h"}, 'batch tokens cannot have "explicit_max_ttl" set'),
        ({"num_uses": -1}, "number of uses cannot be negative"),
        ({"ttl": "-1h"}, "ttl must be positive"),
        ({"ttl": "abc"}, 'time: invalid duration "abc"'),
        ({"explicit_max_ttl": "-1h"}, "explicit_max_ttl must be positive"),
        ({"period": "-1h"}, "period must be positive"),
        ({"id": "s.mine"}, "custom token ID cannot have the 's.' prefix"),
        ({"id": "hvs.mine"}, "custom token ID cannot have the 'hvs.' prefix"),
        ({"id": "a.b"}, "custom token ID cannot have a '.' in the value"),
        ({"entity_alias": "bob"}, "'entity_alias' is only allowed in combination with token role"),
    ],
)
def test_a_token_that_cannot_be_is_rejected(fields: dict[str, Any], message: str) -> None:
    with client() as vault:
        assert rejection(vault.write("auth/token/create", fields)) == f"InvalidRequest: {message}"


# -- lifetimes --


@pytest.mark.parametrize(
    ("fields", "lease", "warning"),
    [
        ({}, DAY_32, None),
        ({"ttl": "1h"}, 3600, None),
        ({"lease": "1h"}, 3600, None),
        ({"ttl": "9999h"}, DAY_32, 'TTL of "9999h" exceeded the effective max_ttl of "768h"; TTL value is capped'),
        ({"ttl": "1h", "explicit_max_ttl": "10m"}, 600, 'TTL of "1h" exceeded the effective max_ttl of "10m"'),
        ({"period": "30m", "ttl": "5h"}, 1800, None),
        ({"period": "9999h"}, DAY_32, 'period of "9999h" exceeded the effective max_ttl of "768h"; period value'),
        ({"period": "1h", "explicit_max_ttl": "30m"}, 1800, 'period of "1h" exceeded the effective max_ttl of "30m"'),
    ],
)
def test_a_lifetime_is_capped_with_a_warning(fields: dict[str, Any], lease: int, warning: str | None) -> None:
    with client() as vault:
        made = vault.write("auth/token/create", {"policies": ["default"]} | fields)

        assert auth_of(made).lease_duration == lease
        assert [text.startswith(warning or "") for text in warnings_of(made)] == ([True] if warning else [])


def test_a_token_ends_when_its_time_is_over() -> None:
    with client() as vault:
        token = vault.new_token(policies=["default"], ttl="3s").client_token

        vault.fake.clock.advance(3)

        assert rejection(vault.read("auth/token/lookup-self", token=token)) == DEAD_TOKEN


def test_renewing_gives_what_is_asked_for_up_to_the_maximum() -> None:
    with client() as vault:
        token = vault.new_token(policies=["default"], ttl="1h").client_token

        longer = vault.write("auth/token/renew-self", {"increment": "2h"}, token=token)
        too_long = vault.write("auth/token/renew-self", {"increment": "9999h"}, token=token)

        assert auth_of(longer).lease_duration == 7200
        assert auth_of(too_long).lease_duration == DAY_32
        assert warnings_of(too_long)[0].startswith('TTL of "9999h" exceeded the effective max_ttl')
        assert vault.data("auth/token/lookup-self", token=token)["last_renewal_time"]


def test_renewing_without_a_wish_gives_what_was_given_last() -> None:
    with client() as vault:
        token = vault.new_token(policies=["default"], ttl="1h").client_token
        assert auth_of(vault.write("auth/token/renew-self", token=token)).lease_duration == 3600

        vault.write("auth/token/renew-self", {"increment": "30m"}, token=token)

        assert auth_of(vault.write("auth/token/renew-self", token=token)).lease_duration == 1800


def test_a_periodic_token_gets_its_period_and_nothing_else() -> None:
    with client() as vault:
        token = vault.new_token(policies=["default"], period="30m").client_token

        for _ in range(3):
            vault.fake.clock.advance(1700)
            renewed = auth_of(vault.write("auth/token/renew-self", {"increment": "5h"}, token=token))
            assert renewed.lease_duration == 1800


def test_an_explicit_maximum_holds_against_renewals() -> None:
    with client() as vault:
        token = vault.new_token(policies=["default"], ttl="6m", explicit_max_ttl="10m").client_token
        vault.fake.clock.advance(300)

        renewed = vault.write("auth/token/renew-self", {"increment": "1h"}, token=token)

        assert auth_of(renewed).lease_duration == 300


@pytest.mark.parametrize(
    ("path", "fields", "message"),
    [
        ("renew", {"token": "none"}, "token not found"),
        ("renew", {}, "missing token ID"),
        ("renew-self", {}, "invalid lease ID"),
        ("renew-accessor", {}, "1 error occurred:\n\t* missing accessor\n\n"),
        ("renew-accessor", {"accessor": "none"}, "1 error occurred:\n\t* invalid accessor\n\n"),
        ("lookup-accessor", {"accessor": "none"}, "1 error occurred:\n\t* invalid accessor\n\n"),
        ("revoke", {}, "missing token ID"),
        ("revoke-orphan", {"token": "none"}, "token to revoke not found"),
    ],
)
def test_a_token_that_is_not_there_is_rejected(path: str, fields: dict[str, Any], message: str) -> None:
    with client() as vault:
        assert rejection(vault.write(f"auth/token/{path}", fields)) == f"InvalidRequest: {message}"


def test_what_is_not_renewable_is_not_renewed() -> None:
    with client() as vault:
        token = vault.new_token(policies=["default"], renewable=False).client_token

        rejected = vault.write("auth/token/renew-self", token=token)

        assert rejection(rejected) == "InvalidRequest: lease is not renewable"


def test_nobody_uses_a_token_up_from_where_it_is_worth_nothing() -> None:
    with client() as vault:
        role = {"token_bound_cidrs": ["127.0.0.1"], "token_num_uses": 2}
        token = auth_of(role_token(vault, role, policies=["default"])).client_token

        for _ in range(3):
            rejected = vault.write("cubbyhole/a", {"a": 1}, token=token, remote_address="127.0.0.2")
            assert isinstance(rejected, PermissionDenied)

        assert is_done(vault.write("cubbyhole/a", {"a": 1}, token=token, remote_address="127.0.0.1"))


def test_the_last_use_of_a_token_does_not_renew_it() -> None:
    with client() as vault:
        token = vault.new_token(num_uses=1, ttl="1h").client_token

        rejected = vault.write("auth/token/renew-self", token=token)

        assert rejection(rejected) == "InvalidRequest: token not found"


# -- rights --


def test_a_child_has_no_policy_that_its_parent_has_not() -> None:
    with client() as vault:
        maker = creator(vault)

        same = vault.write("auth/token/create", token=maker)
        other = vault.write("auth/token/create", {"policies": ["other"]}, token=maker)

        assert auth_of(same).policies == ["default", "maker"]
        assert rejection(other) == "InvalidRequest: child policies must be subset of parent"


def test_with_sudo_it_may_have_any_but_root() -> None:
    with client() as vault:
        maker = creator(vault, MAY_CREATE_ALL)

        other = vault.write("auth/token/create", {"policies": ["other"]}, token=maker)
        root = vault.write("auth/token/create", {"policies": ["root"]}, token=maker)

        assert auth_of(other).policies == ["default", "other"]
        assert rejection(root) == "InvalidRequest: root tokens may not be created without parent token being root"


@pytest.mark.parametrize(
    ("fields", "what"),
    [
        ({"id": "mine"}, "specify token id"),
        ({"no_parent": True}, "create orphan token"),
        ({"period": "1h"}, "create periodic token"),
    ],
)
def test_some_fields_take_sudo(fields: dict[str, Any], what: str) -> None:
    with client() as vault:
        rejected = vault.write("auth/token/create", fields, token=creator(vault))
        allowed = vault.write("auth/token/create", fields, token=creator(vault, MAY_CREATE_ALL))

        assert rejection(rejected) == f"InvalidRequest: root or sudo privileges required to {what}"
        assert auth_of(allowed)


def test_the_default_policy_comes_only_from_a_parent_that_has_it() -> None:
    with client() as vault:
        maker = creator(vault, no_default_policy=True)

        assert auth_of(vault.write("auth/token/create", token=maker)).policies == ["maker"]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"num_uses": 5}, "restricted use token cannot generate child tokens"),
        ({"type": "batch"}, "batch tokens cannot create more tokens"),
    ],
)
def test_some_tokens_make_no_others(fields: dict[str, Any], message: str) -> None:
    with client() as vault:
        rejected = vault.write("auth/token/create", token=creator(vault, **fields))

        assert rejection(rejected) == f"InvalidRequest: {message}"


def test_no_token_is_made_for_an_entity_that_is_disabled() -> None:
    with client() as vault:
        role = {"allowed_entity_aliases": ["al"]}
        made = auth_of(role_token(vault, role, policies=["default"], entity_alias="al"))
        vault.write(f"identity/entity/id/{made.entity_id}", {"disabled": True})

        rejected = role_token(vault, role, policies=["default"], entity_alias="al")

        assert rejection(rejected) == "PermissionDenied: entity from given entity alias is disabled"


@pytest.mark.parametrize(("length", "is_made"), [(40, True), (80, False)])
def test_each_batch_token_that_is_made_can_be_used(length: int, is_made: bool) -> None:
    with client() as vault:
        fields = {"type": "batch", "policies": ["default"], "meta": {f"{n:0{length}}": "x" for n in range(200)}}

        made = vault.write("auth/token/create", fields)

        assert isinstance(made, Response) is is_made
        if is_made:
            assert vault.data("auth/token/lookup-self", token=auth_of(made).client_token)["type"] == "batch"
        else:
            assert "so create a service token" in rejection(made)


@pytest.mark.parametrize(
    "fields", [{"meta": {"a": "x" * 40_000}}, {"policies": ["x" * 40_000]}, {"display_name": "x" * 40_000}]
)
def test_a_token_that_carries_too_much_text_is_rejected(fields: dict[str, Any]) -> None:
    with client() as vault:
        rejected = vault.write("auth/token/create", {"policies": ["default"]} | fields)

        assert "have at most 32768 characters together" in rejection(rejected)


def test_a_token_from_a_file_is_found_and_comes_back_clean() -> None:
    with client() as vault:
        made = vault.new_token(policies=["default"])

        looked_up = data_of(vault.write("auth/token/lookup", {"token": f"{made.client_token}\n"}))
        renewed = auth_of(vault.write("auth/token/renew", {"token": f" {made.client_token}\r\n"}))
        by_accessor = data_of(vault.write("auth/token/lookup-accessor", {"accessor": f"{made.accessor}\n"}))

        assert looked_up["id"] == renewed.client_token == made.client_token
        assert by_accessor["accessor"] == made.accessor


def test_a_root_token_that_ends_makes_none_without_an_end() -> None:
    with client() as vault:
        lent = vault.new_token(policies=["root"], ttl="60s").client_token

        for path, fields in (
            ("create", {"policies": ["root"], "no_parent": True}),
            ("create", {}),
            ("create-orphan", {"policies": ["root"]}),
            ("create/r", {"policies": ["root"]}),
        ):
            vault.write("auth/token/roles/r", {"allowed_policies": ["root"], "orphan": True})
            rejected = vault.write(f"auth/token/{path}", fields, token=lent)
            assert rejection(rejected) == "InvalidRequest: expiring root tokens cannot create non-expiring root tokens"
        assert auth_of(vault.write("auth/token/create", {"ttl": "1h"}, token=lent)).lease_duration == 3600


def bound_maker(vault: Client, **fields: Any) -> str:
    """Return a token that makes others, and can only be used from 127.0.0.1."""
    vault.write("sys/policies/acl/maker", {"policy": MAY_CREATE_ALL})
    vault.write("auth/token/roles/bound", {"token_bound_cidrs": ["127.0.0.1"], "allowed_policies": ["maker"]})
    return auth_of(vault.write("auth/token/create/bound", {"policies": ["maker"]} | fields)).client_token


@pytest.mark.parametrize("fields", [{}, {"type": "batch"}, {"ttl": "5m", "policies": ["default"]}])
def test_children_of_a_token_that_is_bound_to_an_address_are_bound_to_it_too(fields: dict[str, Any]) -> None:
    with client() as vault:
        maker = bound_maker(vault)

        made = vault.write("auth/token/create", fields, token=maker, remote_address="127.0.0.1")
        child = auth_of(made).client_token

        there = vault.data("auth/token/lookup-self", token=child, remote_address="127.0.0.1")
        assert there["bound_cidrs"] == ["127.0.0.1"]
        assert isinstance(
            vault.read("auth/token/lookup-self", token=child, remote_address="127.0.0.2"), PermissionDenied
        )


def test_orphans_and_tokens_of_a_role_are_bound_by_what_made_them() -> None:
    with client() as vault:
        maker = bound_maker(vault)
        vault.write("auth/token/roles/free", {"allowed_policies": ["default"]})

        for path in ("create-orphan", "create/free"):
            made = vault.write(f"auth/token/{path}", {"policies": ["default"]}, token=maker, remote_address="127.0.0.1")
            assert auth_of(made)
            assert "bound_cidrs" not in vault.data("auth/token/lookup-self", token=auth_of(made).client_token)


def test_half_a_second_is_not_for_ever() -> None:
    with client() as vault:
        made = vault.write("auth/token/create", {"policies": ["default"], "ttl": "500ms", "explicit_max_ttl": "300ms"})
        token = auth_of(made).client_token

        vault.fake.clock.advance(1.5)

        assert isinstance(vault.read("auth/token/lookup-self", token=token), PermissionDenied)


# -- the end --


@pytest.mark.parametrize("dead_by", ["revocation", "time", "its parent"])
def test_revoke_orphan_brings_nothing_back_to_life(dead_by: str) -> None:
    with client() as vault:
        top = creator(vault, ttl="1h")
        middle = auth_of(vault.write("auth/token/create", {"ttl": "1m"}, token=top)).client_token
        child = auth_of(vault.write("auth/token/create", {"ttl": "1h"}, token=middle)).client_token
        vault.fake.end_work("cleanup")  # what is dead stays as it is, as in a tree that is still being cleared
        if dead_by == "time":
            vault.fake.clock.advance(61)
        else:
            vault.write("auth/token/revoke", {"token": top if dead_by == "its parent" else middle})

        rejected = vault.write("auth/token/revoke-orphan", {"token": middle})

        assert rejection(rejected) == "InvalidRequest: token to revoke not found"
        assert isinstance(vault.read("auth/token/lookup-self", token=child), PermissionDenied)


def test_children_end_with_their_parent_and_orphans_do_not() -> None:
    with client() as vault:
        maker = creator(vault)
        child = auth_of(vault.write("auth/token/create", token=maker)).client_token
        orphan = auth_of(vault.write("auth/token/create-orphan", token=maker)).client_token

        assert is_done(vault.write("auth/token/revoke", {"token": maker}))

        assert rejection(vault.read("auth/token/lookup-self", token=child)).startswith("PermissionDenied")
        assert vault.data("auth/token/lookup-self", token=orphan)["orphan"] is True


@pytest.mark.parametrize(("end", "child_lives"), [("revoke", False), ("revoke-orphan", True)])
def test_the_chosen_text_of_an_ended_token_can_be_chosen_again(end: str, child_lives: bool) -> None:
    with client() as vault:
        vault.new_token(id="mine", policies=["root"], ttl="1h")
        children = [
            auth_of(
                vault.write("auth/token/create", {"type": kind, "policies": ["default"]}, token="mine")
            ).client_token
            for kind in ["batch", *["service"] * 40]
        ]
        vault.fake.end_work("cleanup")  # so that the first is still to be cleared away when the second is made
        vault.write(f"auth/token/{end}", {"token": "mine"})
        vault.fake.clock.advance(1)

        again = vault.new_token(id="mine", policies=["root"], ttl="1h")
        view = vault.fake.view()
        clear_step(view)
        vault.commit(view)

        assert vault.data("auth/token/lookup-self", token="mine")["accessor"] == again.accessor
        alive = [isinstance(vault.read("auth/token/lookup-self", token=child), Response) for child in children]
        assert alive == [False, *[child_lives] * 40]


def test_revoke_orphan_spares_the_children() -> None:
    with client() as vault:
        maker = creator(vault)
        child = auth_of(vault.write("auth/token/create", token=maker)).client_token

        assert is_done(vault.write("auth/token/revoke-orphan", {"token": maker}))

        assert rejection(vault.read("auth/token/lookup-self", token=maker)).startswith("PermissionDenied")
        assert vault.data("auth/token/lookup-self", token=child)["policies"] == ["default", "maker"]


def test_revoking_what_is_not_there_is_no_error() -> None:
    with client() as vault:
        assert is_done(vault.write("auth/token/revoke", {"token": "hvs.none"}))
        unknown = vault.write("auth/token/revoke-accessor", {"accessor": "none"})
        assert warnings_of(unknown) == ["No token found with this accessor"]


def test_a_token_that_never_ends_has_a_lease_by_which_it_can_be_ended() -> None:
    with client() as vault:
        token = vault.new_token(policies=["root"]).client_token
        lease_id = "auth/token/create/" + vault.keys("sys/leases/lookup/auth/token/create")[0]
        shown = data_of(vault.write("sys/leases/lookup", {"lease_id": lease_id}))
        assert (shown["expire_time"], shown["ttl"], shown["renewable"]) == (None, 0, False)

        vault.write("sys/leases/revoke", {"lease_id": lease_id})

        assert isinstance(vault.read("auth/token/lookup-self", token=token), PermissionDenied)


def test_a_token_is_revoked_by_its_accessor() -> None:
    with client() as vault:
        made = vault.new_token(policies=["default"])

        assert is_done(vault.write("auth/token/revoke-accessor", {"accessor": made.accessor}))

        rejected = vault.write("auth/token/lookup", {"token": made.client_token})
        assert rejection(rejected) == "PermissionDenied: bad token"


def test_accessors_are_listed_to_sudo() -> None:
    with client() as vault:
        made = vault.new_token(policies=["default"])

        assert made.accessor in vault.keys("auth/token/accessors")
        assert rejection(vault.list("auth/token/accessors", token=made.client_token)).startswith("PermissionDenied")


def test_tidying_is_accepted() -> None:
    with client() as vault:
        response = vault.write("auth/token/tidy")

        assert isinstance(response, Response)
        assert response.status == 202


# -- upgrades --


@pytest.mark.parametrize("count", [2, PIECE_NAMES + 1])
def test_tokens_from_before_and_after_an_upgrade_are_listed_and_counted(count: int) -> None:
    with client() as vault:
        accessors = [vault.data("auth/token/lookup-self")["accessor"]]
        for form in TOKEN_FORMS:
            with tokens_in_form(form):
                accessors += [vault.new_token(ttl="1h").accessor for _ in range(count)]

        assert vault.keys("auth/token/accessors") == sorted(accessors)
        assert vault.data("sys/internal/counters/tokens")["counters"]["service_tokens"]["total"] == len(accessors)
