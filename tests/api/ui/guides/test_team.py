"""The guided setup of a team."""

import pytest

from conclave.api.ui.client import ApiClient
from conclave.api.ui.pages.guides.team import OWN_ENGINE, PATH
from conclave.sdk.errors import NotFound, Unavailable
from tests.core.search.searches import token_with
from tests.support.fakes import data_of
from tests.support.pages import signed_in, submit
from tests.support.ui import text_of


def onboard(person, **fields):
    return submit(person, person.get(PATH), {"name": "Pay"} | fields)


@pytest.mark.parametrize(
    ("fields", "path", "capabilities"),
    [
        ({}, "secret/data/pay/db", "create delete patch read update"),
        ({}, "secret/data/payroll/db", "deny"),
        ({"read_only": "true"}, "secret/metadata/pay/", "list read"),
        ({"engine": "old/"}, "old/pay/db", "create delete list read update"),
        ({"engine": OWN_ENGINE}, "pay/subkeys/db", "read"),
    ],
)
def test_the_policy_covers_only_the_place_of_the_team(vault, root, fields, path, capabilities):
    vault.write("sys/mounts/old", {"type": "kv"})

    assert "The team pay is ready" in text_of(onboard(root, **fields))

    token = vault.new_token(policies=data_of(vault.read("identity/group/name/pay"))["policies"]).client_token
    assert data_of(vault.write("sys/capabilities-self", {"path": path}, token=token))[path] == capabilities.split()


@pytest.mark.parametrize(
    ("fields", "said"),
    [
        ({"name": "default"}, "in use by a policy"),
        ({"name": "root"}, "in use by a policy"),
        ({"name": "ops"}, "in use by a group"),
        ({"name": "secret", "engine": OWN_ENGINE}, "in use by an engine"),
        ({"name": "+"}, "letters and digits"),
        ({"further_policies": "Root"}, "cannot include root"),
        ({"members": "nobody"}, "nobody"),
    ],
)
def test_a_rejected_team_writes_no_policy(vault, root, fields, said):
    vault.write("identity/group", {"name": "ops"})
    before = data_of(vault.read("sys/policy"))

    page = onboard(root, **fields)

    assert (page.status_code, data_of(vault.read("sys/policy"))) == (400, before)
    assert said in text_of(page)


@pytest.mark.parametrize("mount", ["+", "apps/+", "{{identity.entity.name}}"])
def test_the_path_of_an_engine_does_not_widen_the_policy(vault, root, mount):
    vault.write(f"sys/mounts/{mount}", {"type": "kv"})

    assert "wildcard or template" in text_of(onboard(root, engine=f"{mount}/"))
    assert isinstance(vault.read("sys/policies/acl/pay"), NotFound)


def test_a_missing_right_is_noticed_before_the_first_write(vault):
    rules = {"sys/*": "read create update", "secret/*": "read", "identity/*": "read"}
    with signed_in(vault, token_with(vault, rules)) as person:
        assert onboard(person).status_code == 403

    assert isinstance(vault.read("sys/policies/acl/pay"), NotFound)


@pytest.mark.parametrize("failing", ["sys/policies/acl/pay", "identity/group", "identity/group-alias"])
def test_the_same_form_finishes_an_interrupted_setup(vault, root, monkeypatch, failing):
    vault.write("sys/auth/oidc", {"type": "oidc"})
    fields, write = {"engine": OWN_ENGINE, "provider_group": "Payments"}, ApiClient.write

    async def interrupted(api, path, body=None):
        if path == failing:
            raise Unavailable("no leader")
        return await write(api, path, body)

    with monkeypatch.context() as patch:
        patch.setattr(ApiClient, "write", interrupted)
        assert onboard(root, **fields).status_code == 503

    assert "is ready" in text_of(onboard(root, **fields))
    (external,) = data_of(vault.read("identity/group/name/pay"))["member_group_ids"]
    assert data_of(vault.read(f"identity/group/id/{external}"))["alias"]["name"] == "Payments"
