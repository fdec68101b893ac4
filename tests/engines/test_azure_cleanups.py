"""A disabled azure mount finishes its removals."""

import pytest

from conclave.core.standing import CUT_OFF
from tests.engines import test_azure
from tests.engines.test_azure import lose_leadership_after
from tests.support.providers.azure import CLIENT, SECRET, pass_time, pass_time_until

pytestmark = pytest.mark.usefixtures("loopback_only")
azure, vault = test_azure.azure, test_azure.vault


def test_the_lost_password_of_a_rotation_is_removed(vault, azure):
    lose_leadership_after(vault, azure, "POST", "/addPassword")
    vault.write("azure/rotate-root")
    assert len(azure.passwords) == 2

    vault.delete("sys/mounts/azure")
    pass_time_until(vault, lambda: len(azure.passwords) == 1)

    assert azure.accepts(CLIENT, SECRET)


def test_a_primary_that_is_cut_off_removes_an_application_and_says_that_a_rotation_waits(vault, azure):
    vault.write("azure/roles/app", test_azure.ROLE | {"persist_app": True})
    issued = vault.read("azure/creds/app")
    vault.fake.vault.role_gate.standing.is_cut_off = True

    response = vault.write("azure/rotate-root")
    vault.write("azure/roles/app", {"persist_app": False})
    pass_time(vault, 300)

    assert (azure.accepts(CLIENT, SECRET), test_azure.works(azure, issued)) == (True, False)
    assert CUT_OFF in "".join(response.warnings)
