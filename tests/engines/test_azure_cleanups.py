"""A disabled azure mount finishes its removals."""

import pytest

from tests.engines import test_azure
from tests.engines.test_azure import lose_leadership_after
from tests.support.providers.azure import CLIENT, SECRET, pass_time_until

pytestmark = pytest.mark.usefixtures("loopback_only")
azure, vault = test_azure.azure, test_azure.vault


def test_the_lost_password_of_a_rotation_is_removed(vault, azure):
    lose_leadership_after(vault, azure, "POST", "/addPassword")
    vault.write("azure/rotate-root")
    assert len(azure.passwords) == 2

    vault.delete("sys/mounts/azure")
    pass_time_until(vault, lambda: len(azure.passwords) == 1)

    assert azure.accepts(CLIENT, SECRET)
