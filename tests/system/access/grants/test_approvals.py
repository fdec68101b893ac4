"""Grants with an approval, and the grants around them."""

import pytest

from conclave.sdk.errors import InvalidRequest
from tests.support.grants import (
    READING,
    TRIES,
    WRITING,
    add_user,
    allowed,
    grant,
    join,
    listed,
    put_policy,
    records,
    refused,
    remove,
    result_of,
    rule,
    tried,
)
from tests.support.identity_provider import CURVE, pem, sign


def test_each_use_of_a_key_can_need_an_approval(vault, alice):
    vault.mount("transit")
    vault.write("transit/keys/cards", {})
    join(vault, "leads", "bob")

    grant(vault, "alice", "use", "transit/keys/cards", approval="leads")

    for route in ("encrypt/cards", "decrypt/cards", "hmac/cards", "hmac/cards/sha2-512"):
        assert result_of(alice.write, f"transit/{route}", {"input": "eA==", "plaintext": "eA=="}) == "approval"


@pytest.mark.usefixtures("alice")
def test_a_granted_approval_gets_no_notes_about_written_exceptions(vault):
    join(vault, "leads", "bob")
    grant(vault, "alice", "read", "secret/shop/prod/", approval="leads")

    notes = " ".join(grant(vault, "alice", "manage", "secret/shop/")["notes"])

    assert "ends with that grant" in notes
    assert "only the route" not in notes
    assert "issued without it" not in notes


def test_an_approval_works_without_any_other_policy(vault, alice, bob):
    join(vault, "payments", "alice")
    join(vault, "leads", "bob")
    before = records(vault)

    grant(vault, "@payments", "read", "secret/shop/prod/", approval="leads")

    assert "db" in alice.list("secret/metadata/shop/prod")
    held = alice.read("secret/data/shop/prod/db").wrap_info
    bob.write("sys/control-group/authorize", {"accessor": held.accessor})
    assert alice.write("sys/wrapping/unwrap", {"token": held.token}).data["data"] == {"k": "v"}
    remove(vault, "@payments", "secret/shop/prod/")
    assert records(vault) == before


def test_a_reader_can_get_writes_that_need_an_approval(vault, alice):
    join(vault, "leads", "bob")
    grant(vault, "alice", "read", "secret/shop/")

    notes = grant(vault, "alice", "write", "secret/shop/prod/", approval="leads")["notes"]

    assert any("still needs no approval to read, by" in each for each in notes)
    assert [tried(alice, each, "shop/prod/db") for each in ("read", "put")] == ["yes", "approval"]
    refused(vault, "needs no approval", "alice", "read", "secret/shop/dev/", approval="leads")


@pytest.mark.parametrize("level", ["read", "write"])
def test_a_wider_grant_needs_the_approval_for_each_change_below_it(vault, alice, level):
    join(vault, "leads", "bob")
    grant(vault, "alice", level, "secret/shop/prod/", approval="leads")
    assert tried(alice, "destroy", "shop/prod/db") == "no"

    grant(vault, "alice", "manage", "secret/shop/")

    assert {tried(alice, each, "shop/prod/db") for each in TRIES if each != "describe"} == {"approval"}
    assert allowed(alice, "shop/db") == set(TRIES)


@pytest.mark.parametrize("approval", ["", "leads"])
@pytest.mark.parametrize("who", ["alice", "@staff"])
def test_no_grant_may_be_below_an_approval_in_either_order(vault, who, approval):
    join(vault, "leads", "bob")
    join(vault, "staff", "alice")
    grant(vault, "alice", "read", "secret/shop/prod/", approval="leads")
    refused(vault, "below an approval", who, "write", "secret/shop/prod/eu/", approval=approval)

    remove(vault, "alice", "secret/shop/prod/")
    grant(vault, who, "write", "secret/shop/prod/eu/", approval=approval)

    refused(vault, "below an approval", "alice", "read", "secret/shop/prod/", approval="leads")


@pytest.mark.parametrize("guard", ["deny", "approval"])
def test_a_new_member_s_grant_below_a_guard_of_the_group_gets_a_note(vault, guard):
    join(vault, "leads", "bob")
    put_policy(vault, "closed", rule("secret/data/shop/*", "deny"))
    vault.write("identity/group/name/staff", {"policies": ["closed"] * (guard == "deny")})
    if guard == "approval":
        grant(vault, "@staff", "read", "secret/shop/", approval="leads")
    grant(vault, "alice", "read", "secret/shop/prod/")

    assert any(" lifts the rule for secret/data/shop/*" in each for each in join(vault, "staff", "alice")["notes"])


def test_an_empty_approval_is_rejected(vault):
    with pytest.raises(InvalidRequest, match="must not be empty"):
        vault.write("sys/access/grant", {"name": "alice", "level": "read", "path": "secret/shop/", "approval": ""})


def test_the_removal_of_an_approval_warns_if_a_wider_grant_remains(vault):
    join(vault, "leads", "bob")
    grant(vault, "alice", "read", "secret/shop/prod/", approval="leads")
    grant(vault, "alice", "read", "secret/shop/")

    notes = remove(vault, "alice", "secret/shop/prod/")["notes"]

    assert "Warning: a wider rule then applies without the approval, to alice." in notes


def test_a_wider_grant_warns_if_an_approval_below_it_ends(vault):
    join(vault, "leads", "bob")
    grant(vault, "alice", "read", "secret/shop/prod/", approval="leads", ttl="4h")

    (note,) = [each for each in grant(vault, "alice", "manage", "secret/shop/")["notes"] if "Warning" in each]

    (end,) = [each["expire_time"] for each in listed(vault) if each["approval"]]
    assert f"the approval for secret/shop/prod/ ends at {end[:19]}" in note
    assert note.endswith("without the approval, to alice.")


def test_the_warning_about_an_approval_s_end_follows_both_lifetimes(vault):
    def warnings(*arguments, **fields):
        return [each for each in grant(vault, "alice", *arguments, **fields)["notes"] if each.startswith("Warning")]

    join(vault, "leads", "bob")

    assert not warnings("read", "secret/shop/prod/", approval="leads", ttl="4h")
    assert not warnings("manage", "secret/shop/", ttl="1h")
    assert warnings("read", "secret/shop/prod/", approval="leads", ttl="60s")


def test_warnings_come_before_the_notes_that_may_be_cut_off(vault):
    join(vault, "leads", "bob")
    for name in ("ann", "cid", "dan", "eve"):
        add_user(vault, name)
        join(vault, "staff", name)
        grant(vault, name, "read", "secret/shop/prod/", approval="leads", ttl="4h")
        vault.advance(5)

    notes = grant(vault, "@staff", "manage", "secret/shop/")["notes"]

    assert sorted(each.split()[-1] for each in notes[:4]) == ["ann.", "cid.", "dan.", "eve."]


@pytest.mark.parametrize(
    ("level", "path", "written", "beside"),
    [
        ("write", "secret/shop/prod/", "secret/data/shop/prod/db", "secret/data/shop/dev/db"),
        ("use", "pki/roles/web", "pki/issuer/default/issue/web", "pki/issuer/default/issue/mail"),
        ("use", "pki/roles/web", "pki/issuer/+/sign/*", "pki/issuer/+/sign/m*"),
        ("use", "transit/keys/cards", "transit/hmac/cards/sha2-512", "transit/hmac/mail/sha2-512"),
        ("use", "transit/keys/cards", "transit/hmac/+/+", "transit/hmac/mail/+"),
    ],
)
def test_an_approval_is_refused_if_a_written_rule_permits_the_same(vault, level, path, written, beside):
    for engine, name in (("pki", "roles/web"), ("transit", "keys/cards")):
        vault.mount(engine)
        vault.write(f"{engine}/{name}", {})
    join(vault, "leads", "bob")
    put_policy(vault, "of-alice", rule(written, "update"))

    refused(vault, "needs no approval to update .* in the policy of-alice", "alice", level, path, approval="leads")

    put_policy(vault, "of-alice", rule(beside, "update"))
    assert grant(vault, "alice", level, path, approval="leads")["changed"]


def test_an_approval_can_be_extended_after_it_has_stopped_a_new_member_at_another_route(vault, alice):
    vault.mount("pki")
    vault.write("pki/roles/web", {})
    for group in ("leads", "staff"):
        join(vault, group, "bob")
    grant(vault, "@staff", "use", "pki/roles/web", approval="leads", ttl="4h")
    put_policy(vault, "of-alice", rule("pki/*", "update"))
    join(vault, "staff", "alice")

    assert grant(vault, "@staff", "use", "pki/roles/web", approval="leads", ttl="8h")["changed"]

    assert result_of(alice.write, "pki/issuer/default/issue/web", {"common_name": "a"}) == "approval"


@pytest.mark.parametrize(
    ("level", "path", "written"),
    [
        ("write", "secret/shop/prod/", "secret/data/shop/prod/db"),
        ("use", "pki/roles/web", "pki/issuer/default/issue/web"),
    ],
)
def test_an_approval_is_not_extended_once_a_written_rule_avoids_it(vault, level, path, written):
    vault.mount("pki")
    vault.write("pki/roles/web", {})
    join(vault, "leads", "bob")
    grant(vault, "alice", level, path, approval="leads", ttl="4h")
    put_policy(vault, "of-alice", rule(written, "update"))

    refused(vault, "needs no approval to update .* of-alice", "alice", level, path, approval="leads", ttl="8h")


@pytest.fixture
def by_provider(vault):
    """Logs in with the shared role `jwt/ci`, as a member of some of the provider's groups."""
    vault.enable_auth("jwt")
    vault.write("auth/jwt/config", {"jwt_validation_pubkeys": [pem(CURVE)]})
    role = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "a", "groups_claim": "groups"}
    vault.write("auth/jwt/role/ci", role)
    join(vault, "leads", "bob")

    def log_in(name, *groups):
        claims = {"sub": name, "aud": "a", "exp": 4_000_000_000, "nbf": 1, "iat": 1, "groups": groups}
        return vault.login("auth/jwt/login", {"role": "ci", "jwt": sign(claims, CURVE)})

    return log_in


@pytest.mark.parametrize("token_type", ["service", "batch"])
@pytest.mark.parametrize("who", ["@jobs", "job"])
def test_an_approval_is_for_a_role_s_users_so_that_their_present_tokens_get_it(vault, by_provider, who, token_type):
    vault.write("auth/jwt/role/ci", {"role_type": "jwt", "token_type": token_type})
    join(vault, "jobs", "builds", provider="jwt")
    older = by_provider("job", "builds")

    refused(vault, "present tokens of auth/jwt/role/ci", "jwt/ci", "read", "secret/shop/prod/", approval="leads")

    grant(vault, who, "read", "secret/shop/prod/", approval="leads")  # as the refusal advises
    for each in (who, "jwt/ci"):
        grant(vault, each, "manage", "secret/shop/")
    for each in (older, by_provider("job", "builds")):
        assert [tried(each, "destroy", it) for it in ("shop/prod/db", "shop/db")] == ["approval", "yes"]


def test_a_member_of_two_groups_gets_no_more_without_an_approval_than_each_group_was_given(vault, by_provider):
    for group in ("payments", "europe"):
        join(vault, group, f"team-{group}", provider="jwt")
    grant(vault, "@payments", "manage", "secret/shop/prod/", approval="leads")
    grant(vault, "@europe", "read", "secret/shop/prod/eu/")

    one, both = by_provider("ann", "team-europe"), by_provider("cid", "team-europe", "team-payments")

    assert allowed(both, "shop/prod/eu/db") == allowed(one, "shop/prod/eu/db") == READING
    assert tried(both, "read", "shop/prod/db") == "approval"


def test_a_refusal_shows_a_template_s_unknown_value_as_dots(vault):
    join(vault, "leads", "bob")
    put_policy(vault, "of-alice", rule("secret/data/shop/{{identity.entity.name}}/*", "read"))

    refused(vault, r"at secret/data/shop/{{\.\.\.}}/\*, by", "alice", "read", "secret/shop/", approval="leads")


def test_the_advice_for_other_approvers_never_opens_the_folder(vault, alice):
    for group in ("leads", "security"):
        join(vault, group, "bob")
    grant(vault, "alice", "read", "secret/shop/prod/", approval="leads")
    grant(vault, "alice", "manage", "secret/shop/")
    refused(vault, "first remove any wider grant", "alice", "read", "secret/shop/prod/", approval="security")

    for folder in ("shop/", "shop/prod/"):
        remove(vault, "alice", f"secret/{folder}")
    grant(vault, "alice", "read", "secret/shop/prod/", approval="security")
    grant(vault, "alice", "manage", "secret/shop/")

    assert tried(alice, "destroy", "shop/prod/db") == "approval"


def test_an_approval_beside_a_written_right_advises_no_other_level(vault):
    join(vault, "leads", "bob")
    put_policy(vault, "of-alice", rule("secret/data/*", "read"))

    refused(vault, "Remove that access", "alice", "manage", "secret/shop/prod/", approval="leads")


@pytest.mark.parametrize(("members", "is_noted"), [([], True), (["alice"], True), (["alice", "bob"], False)])
def test_an_approval_says_if_nobody_can_give_it(vault, members, is_noted):
    vault.write("identity/group/name/leads")
    for each in members:
        join(vault, "leads", each)

    notes = grant(vault, "alice", "read", "secret/shop/", approval="leads")["notes"]

    assert any("Nobody can approve" in each for each in notes) == is_noted


def test_a_colleague_s_narrower_grant_lifts_no_approval_of_a_later_member(vault, alice, bob):
    vault.write("identity/group/name/leads")
    vault.write("identity/group/name/payments")
    join(vault, "staff", "bob")
    grant(vault, "@payments", "read", "secret/shop/prod/", approval="leads")
    grant(vault, "@staff", "write", "secret/shop/")
    grant(vault, "bob", "read", "secret/shop/prod/db")

    for group in ("payments", "staff"):
        join(vault, group, "alice")

    assert (allowed(alice, "shop/prod/db"), allowed(bob, "shop/prod/db")) == ({"describe"}, WRITING)


def test_a_member_with_an_approval_cannot_destroy_by_a_grant_of_the_group(vault, alice, bob):
    join(vault, "leads", "bob")
    join(vault, "staff", "bob")
    grant(vault, "@staff", "manage", "secret/shop/")
    grant(vault, "alice", "read", "secret/shop/prod/", approval="leads")

    join(vault, "staff", "alice")

    assert (allowed(alice, "shop/prod/db"), allowed(bob, "shop/prod/db")) == ({"describe"}, set(TRIES))
