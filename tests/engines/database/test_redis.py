"""The database engine with a real Redis; its account has only `+@admin`, as Vault's documentation requires."""

import asyncio
import hashlib
from collections.abc import Iterator

import pytest

from conclave.sdk.engine import Operation, Response
from tests.clients import is_done, rejection
from tests.engines.database.world import (
    AUTHORITY,
    CERTIFICATE,
    OTHER_AUTHORITY,
    WILD,
    World,
    as_an_earlier_release,
    database_world,
)
from tests.support.database_servers import RedisServer, running

pytestmark = pytest.mark.servers


@pytest.fixture(scope="module")
def server() -> Iterator[RedisServer]:
    with running(RedisServer(CERTIFICATE)) as server:
        server.ask("ACL", "SETUSER", "keeper", "ON", ">keeper-0", "+@admin")
        yield server


@pytest.fixture
def world(server: RedisServer) -> Iterator[World]:
    with database_world(server, "redis", f"redis://127.0.0.1:{server.port}", '["~*", "+@read"]') as world:
        yield world


def test_names_and_passwords_never_become_rules(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.vault.write("sys/policies/password/wild", {"policy": WILD.replace("ab", "a b")})
    world.configure(password_policy="wild")

    login, lease = world.credentials(world.token_of('ann" +@all (\r\n', monkeypatch))

    assert world.server.ask("DBSIZE", login=login) == "0"
    assert world.server.ask("SET", "a", "b", login=login).startswith("NOPERM")
    assert is_done(world.revoke(lease))
    assert login[0] not in world.server.ask("ACL", "USERS")


def test_the_field_tls_counts_whatever_the_scheme_is(world: World) -> None:
    url = f"redis://127.0.0.1:{world.server.secure_port}"

    assert "verify failed" in rejection(world.configure(connection_url=url, tls=True, ca_cert=OTHER_AUTHORITY.pem))
    assert is_done(world.configure(connection_url=url, tls=True, ca_cert=AUTHORITY.pem))


def test_terraforms_value_for_an_unset_authority_is_accepted(world: World) -> None:
    assert is_done(world.configure(tls=False, ca_cert="0"))


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"ca_cert": AUTHORITY.pem}, "without TLS"),
        ({"tls_ca": AUTHORITY.pem}, "does not use tls_ca"),
        ({"tls": True, "ca_cert": "nothing"}, "ca_cert"),
        ({"connection_url": "redis://127.0.0.1:1?ssl=true"}, "rediss://"),
        ({"connection_url": "redis://keeper:hunter/2@127.0.0.1:1"}, "invalid host or port"),
    ],
)
def test_settings_that_would_be_ignored_are_rejected(world: World, fields: dict[str, object], cause: str) -> None:
    said = rejection(world.configure(**fields))

    assert cause in said
    assert "hunter" not in said


def test_requests_beyond_the_limit_of_connections_wait(world):
    async def send():
        return await asyncio.gather(*(world.vault.fake.ask(Operation.READ, "database/creds/app") for _ in range(30)))

    assert set(map(type, world.vault.run(send()))) == {Response}


def test_a_stored_rule_with_a_placeholder_creates_nothing(world: World) -> None:
    with as_an_earlier_release():
        assert is_done(world.role(creation_statements='["+@read", ">{{password}}"]'))

    assert "{{password}} has no value" in rejection(world.vault.read("database/creds/app"))


@pytest.fixture
def saving() -> Iterator[World]:
    """Yield a world whose server has an ACL file."""
    accounts = "user keeper on >keeper-0 +@admin\nuser shop on >shop-0 ~* +@read\n"
    with (
        running(RedisServer(CERTIFICATE, accounts=accounts)) as server,
        database_world(server, "redis", f"redis://127.0.0.1:{server.port}", '["~*", "+@read"]') as world,
    ):
        yield world


def restart(world: World) -> None:
    world.server.stop()
    world.server.resume()


def test_an_account_survives_a_restart_until_it_is_revoked(saving: World, monkeypatch: pytest.MonkeyPatch) -> None:
    login, lease = saving.credentials(saving.token_of('ann" +@all (\r\n', monkeypatch))
    restart(saving)
    assert saving.server.ask("DBSIZE", login=login) == "0"

    assert is_done(saving.revoke(lease))
    restart(saving)

    assert saving.server.ask("ACL", "USERS").split() == ["default", "keeper", "shop"]


def test_a_static_password_survives_a_restart(saving: World) -> None:
    saving.vault.write("database/static-roles/shop", {"db_name": "db", "username": "shop", "rotation_period": "1h"})
    password = saving.vault.data("database/static-creds/shop")["password"]

    restart(saving)

    assert password_hash(password) in saving.server.ask("ACL", "GETUSER", "shop")
    assert password_hash("shop-0") not in saving.server.ask("ACL", "GETUSER", "shop")


def test_a_rotated_root_password_survives_a_restart(saving: World) -> None:
    assert is_done(saving.vault.write("database/rotate-root/db"))

    restart(saving)

    assert password_hash("keeper-0") not in saving.server.ask("ACL", "GETUSER", "keeper")
    assert saving.credentials()


def password_hash(password: str) -> str:
    return hashlib.sha256(password.encode()).hexdigest()


def test_an_account_that_may_not_save_works_and_is_logged_once(saving: World, caplog: pytest.LogCaptureFixture) -> None:
    saving.server.ask("ACL", "SETUSER", "keeper", "-acl|save")

    login, lease = saving.credentials()
    assert saving.server.ask("DBSIZE", login=login) == "0"
    assert is_done(saving.revoke(lease))

    assert caplog.text.count("did not save") == 1


def test_a_server_without_an_acl_file_is_not_logged(world: World, caplog: pytest.LogCaptureFixture) -> None:
    world.credentials()

    assert "did not save" not in caplog.text


SHOP = {"db_name": "db", "username": "shop", "rotation_period": "1h"}


@pytest.mark.parametrize("path", ["config/db", "rotate-root/db", "rotate-role/shop", "static-roles/till"])
def test_a_set_up_or_rotation_warns_if_the_account_may_not_save(saving: World, path: str) -> None:
    assert is_done(saving.vault.write("database/static-roles/shop", SHOP))
    saving.server.ask("ACL", "SETUSER", "till", "ON", ">till-0")
    saving.server.ask("ACL", "SETUSER", "keeper", "-acl|save")
    fields = {"config/db": {"allowed_roles": "*"}, "static-roles/till": SHOP | {"username": "till"}}

    response = saving.vault.write(f"database/{path}", fields.get(path, {}))

    assert isinstance(response, Response), response
    [warning] = response.warnings
    assert "restart" in warning
    assert "acl|save" in warning
    assert saving.credentials()


def test_a_set_up_without_verification_does_not_try_to_save(saving: World) -> None:
    saving.server.ask("ACL", "SETUSER", "keeper", "-acl|save")

    assert is_done(saving.configure(verify_connection=False))


def test_a_server_without_an_acl_file_gets_no_warning(world: World) -> None:
    world.server.ask("ACL", "SETUSER", "shop", "ON", ">shop-0")

    assert is_done(world.configure())
    assert is_done(world.vault.write("database/static-roles/shop", SHOP))
    assert is_done(world.vault.write("database/rotate-role/shop"))
