"""Identities beyond the usual: an enforcement above a namespace, and a large group."""

import pytest

from tests.e2e.importing.moves import started_move
from tests.e2e.importing.test_identity import accessor, log_in, person

pytestmark = pytest.mark.suite("import")


def test_an_enforcement_of_openbao_keeps_protecting_the_namespaces_below_it(tmp_path):
    with started_move(tmp_path, "bao") as move:
        source = move.source
        source.write("sys/namespaces/team")
        for prefix in ("", "team/"):
            person(source, "ada", prefix)
        method = source.write("identity/mfa/method/totp", issuer="Shop")["data"]["method_id"]
        source.write("identity/mfa/login-enforcement/all", mfa_method_ids=[method], auth_method_types=["userpass"])
        assert log_in(source, "ada", "team/")["mfa_requirement"]

        move.run()

        assert log_in(move.target, "ada", "team/")["client_token"] == ""
        assert list(move.findings("team/identity/")) == ["team/identity/mfa/login-enforcement/all-root"]


def test_an_enforcement_in_a_namespace_stays_there(tmp_path):
    with started_move(tmp_path, "bao") as move:
        source = move.source
        source.write("sys/namespaces/team")
        person(source, "ada")
        entity = person(source, "ada", "team/")
        method = source.write("team/identity/mfa/method/totp", issuer="Shop")["data"]["method_id"]
        source.write("team/identity/mfa/method/totp/admin-generate", method_id=method, entity_id=entity)
        mount = accessor(source, "ada", "team/")
        source.write("team/identity/mfa/login-enforcement/own", mfa_method_ids=[method], auth_method_accessors=[mount])

        move.run()

        again = move.target.write("team/identity/mfa/method/totp/admin-generate", method_id=method, entity_id=entity)
        assert "already has a secret" in again["warnings"][0]
        assert [bool(log_in(move.target, "ada", prefix)["client_token"]) for prefix in ("", "team/")] == [True, False]


def test_a_group_keeps_more_than_a_thousand_members(tmp_path):
    with started_move(tmp_path, "vault") as move:  # OpenBao rejects so long a request
        members = sorted(move.source.write("identity/entity")["data"]["id"] for _ in range(1001))
        move.source.write("identity/group", name="everybody", member_entity_ids=members)

        move.run()

        assert sorted(move.target.read("identity/group/name/everybody")["member_entity_ids"]) == members


def test_a_mount_whose_names_now_compare_exactly_is_named_unless_it_has_chosen(tmp_path):
    with started_move(tmp_path, "vault") as move:
        accessors = {}
        for path in ("subjects", "mail"):
            move.source.write(f"sys/auth/{path}", type="jwt")
            accessors[path] = move.source.read(f"sys/auth/{path}")["accessor"]
            move.source.write("identity/entity-alias", name="Kate", mount_accessor=accessors[path])
        move.source.write("sys/auth/mail/tune", options={"names_ignore_case": "true"})

        move.run()

        found = {
            path: bool(move.target.write("identity/lookup/entity", alias_name="kate", alias_mount_accessor=each))
            for path, each in accessors.items()
        }
        assert found == {"subjects": False, "mail": True}
        assert "at auth/subjects/, a user" in str(move.findings("identity/")["identity/entity-alias"])


def test_a_role_with_a_use_limit_at_a_mount_for_batch_tokens_is_named(tmp_path):
    with started_move(tmp_path, "vault") as move:
        move.source.write("sys/auth/approle", type="approle", config={"token_type": "batch"})
        move.source.write("auth/approle/role/limited", token_num_uses=3)
        move.source.write("auth/approle/role/plain", token_ttl=60)

        move.run()

        found = move.findings("auth/approle/")
        assert list(found) == ["auth/approle/role/limited"]
        assert "batch tokens" in str(found)
