"""The administrator of the tutorial may do everything, and the tests of guides use that login."""

import re

import pytest

from conclave.core.policy.language import CAPABILITIES
from conclave.sdk.errors import PermissionDenied
from conclave.setup import administrator
from tests.clients import client
from tests.support.fakes import data_of
from tests.support.manual import DOCS, POLICY, shell_for


@pytest.fixture
def logged_in():
    """Yield a vault, and a token with the tutorial's policy, the default policy and an entity."""
    with client() as vault:
        vault.write("sys/policies/acl/admin", {"policy": POLICY})
        vault.write("auth/token/roles/people", {"allowed_entity_aliases": ["alice"]})
        yield vault, vault.write("auth/token/create/people", {"policies": ["admin"], "entity_alias": "alice"}).auth


def test_setup_writes_the_policy_with_which_the_guides_are_tested():
    assert administrator.POLICY == POLICY


def test_the_administrator_has_every_capability(logged_in):
    vault, auth = logged_in

    found = data_of(vault.write("sys/capabilities-self", {"path": "secret/a"}, token=auth.client_token))

    assert set(found["capabilities"]) == CAPABILITIES - {"deny"}


def test_the_default_policy_does_not_narrow_the_administrator(logged_in):
    vault, auth = logged_in
    token, entity = auth.client_token, f"identity/entity/id/{auth.entity_id}"

    outcomes = [
        vault.list("sys/leases/lookup/", token=token),
        vault.write(entity, {"name": "alice"}, token=token),
        vault.write("identity/entity/name/alice", {"metadata": {"team": "blue"}}, token=token),
    ]

    assert not any(isinstance(each, PermissionDenied) for each in outcomes), outcomes
    assert (
        "recover" in data_of(vault.write("sys/capabilities-self", {"path": "cubbyhole/a"}, token=token))["capabilities"]
    )


def test_a_guide_does_not_start_with_another_token():
    with pytest.raises(AssertionError, match="administrator"):
        shell_for("true", {"VAULT_TOKEN": "root"})


def test_no_test_of_a_guide_starts_a_shell_of_its_own():
    sources = {path: path.read_text("utf-8") for path in (DOCS.parent / "tests").rglob("*.py")}
    of_guides = [path for path, text in sources.items() if re.search(r"[\"/]guides[\"/]", text)]

    own = [path for path in of_guides if re.search(r'[\[(]\s*"(ba)?sh",\s*"-|shell=Tru[e]', sources[path])]

    assert own == [DOCS.parent / "tests/support/manual.py"], "use `follow` or `shell_for` of tests/support/manual.py"
