"""The web interface with a plugin, and without it."""

import sys

import pytest

from tests.support.pages import signed_in


def test_a_plugin_is_offered_without_its_import_and_has_pages(vault):
    with signed_in(vault) as admin:
        assert "A plugin of conclave-sample 1.2.3." in admin.get("sys/mounts?view=new").text
        assert "conclave_sample" not in sys.modules

        vault.write("sys/mounts/t", {"type": "tickets"})

        assert "/ui/t/issue/" in admin.get("t/").text


@pytest.mark.parametrize("absence", [None, "raise ValueError"], ids=["missing", "broken"])
def test_a_mount_without_its_plugin_says_so_and_can_be_tuned(site, vault, absence):
    vault.write("sys/auth/d", {"type": "door"})
    site.restart(vault, absence)

    with signed_in(vault) as admin:
        assert "cannot load the mount" in admin.get("auth/d/").text
        assert admin.get("sys/auth/d/tune").status_code == 200
