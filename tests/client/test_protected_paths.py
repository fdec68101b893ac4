"""The paths for which `-output-policy` adds sudo."""

import pytest

from conclave.client.dry_run import is_protected


@pytest.mark.parametrize("name", ["ca", "config", "rotate", "rotate/finish"])
def test_all_but_the_public_route_of_the_listeners_ca_need_sudo(name):
    assert is_protected(f"sys/tls/{name}") == (name != "ca")
