"""What a login makes of the mount that it came by."""

from collections.abc import Iterator
from unittest.mock import patch

import pytest

from conclave.core.login.issue import LoginEntity, entity_of
from conclave.sdk.engine import Login, TokenParameters
from conclave.sdk.errors import PermissionDenied
from conclave.storage.state.overlay import Overlay
from tests.clients import Client, auth_of, client
from tests.support.fakes import data_of


@pytest.mark.parametrize(
    ("path", "shown"), [("userpass", "userpass-bob"), ("staff", "staff-bob"), ("eu/dev", "eu-dev-bob")]
)
def test_a_token_is_named_after_the_path_of_its_mount(path: str, shown: str) -> None:
    with client() as vault:
        vault.write(f"sys/auth/{path}", {"type": "userpass"})
        vault.write(f"auth/{path}/users/bob", {"password": "pw"})

        token = auth_of(vault.write(f"auth/{path}/login/bob", {"password": "pw"}, token="")).client_token

        assert data_of(vault.read("auth/token/lookup-self", token=token))["display_name"] == shown


@pytest.fixture
def vault() -> Iterator[Client]:
    with client() as vault:
        yield vault


def accessor_of(vault: Client) -> str:
    return str(vault.data("sys/auth")["token/"]["accessor"])


def log_in(vault: Client, groups: list[str], **metadata: str) -> LoginEntity:
    """Log in often enough to fill the cache and to use it."""
    login, results = Login("bob", "bob", TokenParameters(), metadata, groups=groups), []
    for _ in range(3):
        view = vault.fake.view()
        results.append(entity_of(view, accessor_of(vault), login))
        vault.commit(view)
    assert results == results[:1] * 3
    return results[0]


def test_a_repeated_login_with_many_groups_reads_no_record(vault: Client) -> None:
    groups = list("abcdefghij")
    expected, accessor, view = log_in(vault, groups), accessor_of(vault), vault.fake.view()
    login = Login("bob", "bob", TokenParameters(), {}, groups=groups)

    with patch.object(Overlay, "get", autospec=True, side_effect=Overlay.get) as get:
        assert entity_of(view, accessor, login) == expected

    assert get.call_count == 0


def test_a_repeated_login_follows_its_groups_and_their_aliases(vault: Client) -> None:
    group = data_of(vault.write("identity/group", {"type": "external", "policies": ["staff"]}))
    assert log_in(vault, ["a"])[1].policies == ()

    fields = {"name": "a", "mount_accessor": accessor_of(vault), "canonical_id": group["id"]}
    alias = data_of(vault.write("identity/group-alias", fields))
    assert [log_in(vault, groups)[1].policies for groups in (["a"], [], ["a"])] == [("staff",), (), ("staff",)]

    vault.delete(f"identity/group-alias/id/{alias['id']}")
    assert log_in(vault, ["a"])[1].policies == ()


def test_a_repeated_login_updates_the_metadata_of_its_alias(vault: Client) -> None:
    for team in ("red", "blue", "red"):
        entity_id, _, _ = log_in(vault, [], team=team)

        assert vault.data(f"identity/entity/id/{entity_id}")["aliases"][0]["metadata"] == {"team": team}


def test_a_repeated_login_is_rejected_once_its_entity_is_disabled(vault: Client) -> None:
    entity_id, _, _ = log_in(vault, [])

    vault.write(f"identity/entity/id/{entity_id}", {"disabled": True})

    with pytest.raises(PermissionDenied):
        log_in(vault, [])


def test_the_entity_of_an_uncommitted_login_is_not_cached(vault: Client) -> None:
    vault.write("identity/entity", {"name": "other"})
    dropped, login = vault.fake.view(), Login("bob", "bob", TokenParameters(), {}, groups=[])

    lost = {entity_of(dropped, accessor_of(vault), login)[0] for _ in range(3)}

    assert log_in(vault, [])[0] not in lost


def test_the_alias_of_a_first_login_gets_the_alias_metadata_and_keeps_it(vault: Client) -> None:
    vault.write("sys/auth/approle", {"type": "approle"})
    role = {"bind_secret_id": False, "token_bound_cidrs": "0.0.0.0/0", "role_id": "r"}

    for team in ("a", "b"):
        vault.write("auth/approle/role/r", role | {"alias_metadata": f"team={team}"})
        auth = auth_of(vault.write("auth/approle/login", {"role_id": "r"}, token="", remote_address="192.0.2.1"))

        assert vault.data("auth/approle/role/r")["alias_metadata"] == {"team": team}
        assert vault.data(f"identity/entity/id/{auth.entity_id}")["aliases"][0]["custom_metadata"] == {"team": "a"}
