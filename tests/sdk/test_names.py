"""The names by which people know entities."""

from typing import Any

import pytest

from conclave.sdk.names import display_name

ALICE = {"name": "alice", "mount_path": "auth/corp/ldap/", "mount_type": "ldap"}
ROLE_ID = {"name": "a-credential", "mount_path": "auth/approle/", "mount_type": "approle"}


@pytest.mark.parametrize(
    ("name", "aliases", "shown"),
    [
        ("entity_021d88b2", [ALICE], "alice (corp/ldap)"),
        ("entity_021d88b2.root", [ROLE_ID, ALICE], "alice (corp/ldap)"),
        ("entity_of_alice", [ALICE], "entity_of_alice"),
        ("entity_021d88b2", [ROLE_ID, {"name": "at a removed mount"}], "entity_021d88b2"),
        ("entity_021d88b2", [ROLE_ID | {"metadata": {"role_name": "ci"}}], "ci (approle)"),
    ],
)
def test_only_a_generated_name_gives_way_to_a_login(name: str, aliases: list[dict[str, Any]], shown: str) -> None:
    assert display_name(name, aliases) == shown
