"""Orphan tokens: the capabilities that a real server requires at each path that creates them."""

import pytest

from conclave.sdk.errors import RequestError
from tests.clients import auth_of, client

CREATE, CREATE_ORPHAN = "auth/token/create", "auth/token/create-orphan"


@pytest.mark.parametrize(
    ("path", "capabilities", "allowed"),
    [
        (CREATE_ORPHAN, '"update"', [(CREATE_ORPHAN, {})]),
        (CREATE_ORPHAN, '"update", "sudo"', [(CREATE_ORPHAN, {}), (CREATE_ORPHAN, {"period": "1h"})]),
        (CREATE_ORPHAN, '"create"', []),
        (CREATE, '"update"', []),
        (CREATE, '"update", "sudo"', [(CREATE, {"no_parent": True})]),
    ],
)
def test_an_orphan_is_made_by_the_rights_to_the_path_that_is_asked(
    path: str, capabilities: str, allowed: list[tuple[str, dict[str, object]]]
) -> None:
    made = []
    with client() as vault:
        vault.write("sys/policies/acl/maker", {"policy": f'path "{path}" {{ capabilities = [{capabilities}] }}'})
        maker = vault.new_token(policies=["maker"]).client_token
        for asked in ((CREATE_ORPHAN, {}), (CREATE_ORPHAN, {"period": "1h"}), (CREATE, {"no_parent": True})):
            outcome = vault.write(*asked, token=maker)
            if not isinstance(outcome, RequestError):
                assert auth_of(outcome).orphan
                made.append(asked)

    assert made == allowed
