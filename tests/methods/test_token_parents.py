"""The warning about a token that cannot last as long as it asks, because its parent ends first."""

import pytest

from tests.clients import client


def warnings_of(parent, child):
    with client() as vault:
        vault.write("sys/policies/acl/all", {"policy": 'path "*" { capabilities = ["update", "sudo"] }'})
        token = vault.new_token(policies=["all"], **parent).client_token
        return [
            each for each in vault.write("auth/token/create", child, token=token).warnings or () if "-orphan" in each
        ]


@pytest.mark.parametrize("child", [{"period": "768h"}, {"ttl": "9h"}, {"ttl": "9h", "type": "batch"}])
@pytest.mark.parametrize(
    "parent",
    [{"explicit_max_ttl": "8h"}, {"ttl": "8h", "renewable": False}, {"period": "1h", "explicit_max_ttl": "8h"}],
)
def test_a_parent_that_must_end_first_gives_a_warning(parent, child):
    (warning,) = warnings_of(parent, child)

    assert "in 8h" in warning


@pytest.mark.parametrize(
    ("parent", "child"),
    [
        ({"explicit_max_ttl": "8h"}, {}),
        ({"explicit_max_ttl": "8h"}, {"ttl": "8h30s"}),
        ({"explicit_max_ttl": "8h"}, {"period": "768h", "no_parent": True}),
        ({"ttl": "1h"}, {"ttl": "9h"}),
        ({"period": "1h"}, {"period": "768h"}),
    ],
)
def test_other_tokens_get_none(parent, child):
    assert warnings_of(parent, child) == []
