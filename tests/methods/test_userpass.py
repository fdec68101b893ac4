"""The userpass auth method, on an in-memory server."""

import asyncio
import threading

import bcrypt
import pytest

from conclave.core.login.lockout import DEFAULTS
from conclave.core.request.outcomes import Outcome
from conclave.crypto import primitives
from conclave.crypto.primitives import PASSWORD_COST, PASSWORD_COST_MAX, hash_password
from conclave.methods.userpass import method
from conclave.methods.userpass.method import _NOBODYS_HASH, USERS, User
from conclave.sdk.engine import Operation, Response
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, RequestError
from tests.clients import auth_of, client, rejection
from tests.support.fakes import FakeVault, data_of, on_loop, request_for, started_vault
from tests.support.loops import THREAD_SECONDS


async def _with_bob(vault: FakeVault, **fields: object) -> None:
    await vault.write("sys/auth/userpass", {"type": "userpass"})
    written = await vault.write("auth/userpass/users/bob", {"password": "pw", **fields})
    assert isinstance(written, Response), written


async def _login(vault: FakeVault, password: str, *, user: str = "bob", **more: object) -> Outcome:
    return await vault.write(f"auth/userpass/login/{user}", {"password": password}, token="", **more)


@on_loop
async def test_a_login_gives_a_token_with_the_users_policies() -> None:
    async with started_vault() as vault:
        await _with_bob(vault, token_policies=["p1"], token_ttl="30m")

        auth = auth_of(await _login(vault, "pw"))

        assert auth.policies == ["default", "p1"]
        assert auth.lease_duration == 1800
        assert auth.metadata == {"username": "bob"}
        looked_up = data_of(await vault.read("auth/token/lookup-self", token=auth.client_token))
        assert looked_up["display_name"] == "userpass-bob"
        assert looked_up["path"] == "auth/userpass/login/bob"
        assert looked_up["orphan"] is True


@on_loop
async def test_a_wrong_password_and_an_unknown_name_get_the_same_response() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)

        wrong = await _login(vault, "no")
        unknown = await _login(vault, "no", user="eve")

        assert isinstance(wrong, InvalidRequest)
        assert isinstance(unknown, InvalidRequest)
        assert wrong.messages == unknown.messages == ("invalid username or password",)


@on_loop
async def test_a_new_password_replaces_the_old_one() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)
        await vault.write("auth/userpass/users/bob/password", {"password": "other"})

        old = await _login(vault, "pw")
        new = await _login(vault, "other")

        assert isinstance(old, InvalidRequest)
        assert isinstance(new, Response)


@on_loop
async def test_a_hash_can_be_given_instead_of_a_password() -> None:
    async with started_vault() as vault:
        await vault.write("sys/auth/userpass", {"type": "userpass"})
        await vault.write("auth/userpass/users/ann", {"password_hash": hash_password("secret")})

        outcome = await _login(vault, "secret", user="ann")

        assert isinstance(outcome, Response)


_HASH = "$10$wZ1IWsW38Yja5hGYOx8gqeHwa15y6icPZlMGiXwFKICAjLBPSbjoi"


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("$2b" + _HASH.replace("$10$", "$13$"), "bcrypt cost of 13 exceeds maximum cost of 12"),
        ("$2b" + _HASH.replace("$10$", "$04$"), "bcrypt cost of 4 is too low, want 5 at minimum"),
        ("$2b" + _HASH[:-1], "password_hash is not a valid bcrypt hash"),
        ("$2b$10$" + "z" * 53, "password_hash is not a valid bcrypt hash"),
        ("$2b" + _HASH + "\n", "password_hash is not a valid bcrypt hash"),
    ],
)
def test_a_hash_that_no_login_could_bear_is_rejected_at_once(given: str, message: str) -> None:
    with client() as vault:
        vault.write("sys/auth/userpass", {"type": "userpass"})

        rejected = vault.write("auth/userpass/users/ann", {"password_hash": given})

        assert rejection(rejected) == f"InvalidRequest: {message}"


@on_loop
async def test_a_user_deleted_while_the_password_is_compared_gets_no_token() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)
        login = vault.start(request_for(Operation.UPDATE, "auth/userpass/login/bob", {"password": "pw"}))
        await asyncio.sleep(0)  # one turn of the loop, in which the comparison is begun

        await vault.delete("auth/userpass/users/bob")

        assert isinstance(await login, InvalidRequest)


@on_loop
async def test_a_method_disabled_while_the_password_is_compared_gives_no_token() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)
        login = vault.start(request_for(Operation.UPDATE, "auth/userpass/login/bob", {"password": "pw"}))

        await vault.delete("sys/auth/userpass")

        assert isinstance(await login, RequestError)


@on_loop
async def test_who_gets_a_name_that_was_tried_in_vain_can_log_in() -> None:
    async with started_vault() as vault:
        await vault.write("sys/auth/userpass", {"type": "userpass"})
        for _ in range(DEFAULTS.threshold):
            await _login(vault, "pw")
        assert isinstance(await _login(vault, "pw"), PermissionDenied)

        await vault.write("auth/userpass/users/bob", {"password": "pw"})

        assert isinstance(await _login(vault, "pw"), Response)


@on_loop
async def test_guesses_that_were_begun_before_the_lock_are_rejected_right_or_wrong() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)
        guesses = ["no"] * (DEFAULTS.threshold + 4) + ["pw"]

        wrong = asyncio.gather(*(_login(vault, guess) for guess in guesses[:-1]))
        await asyncio.sleep(THREAD_SECONDS / 2)  # Threads that begin together end in any order.
        assert vault.vault.pipeline.lockouts.is_empty
        outcomes = [await _login(vault, guesses[-1]), *await wrong]

        assert not any(isinstance(outcome, Response) for outcome in outcomes)
        assert sum(isinstance(outcome, PermissionDenied) for outcome in outcomes) == len(guesses) - DEFAULTS.threshold


@on_loop
async def test_names_are_compared_without_regard_to_case() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)

        assert isinstance(await _login(vault, "pw", user="BOB"), Response)


@on_loop
async def test_who_fails_too_often_is_locked_out_for_a_while() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)
        for _ in range(DEFAULTS.threshold):
            await _login(vault, "no")

        locked = await _login(vault, "pw")
        vault.clock.advance(DEFAULTS.duration_seconds + 1)
        later = await _login(vault, "pw")

        assert isinstance(locked, PermissionDenied)
        assert isinstance(later, Response)


@on_loop
async def test_a_disabled_method_ends_the_tokens_it_gave() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)
        token = auth_of(await _login(vault, "pw")).client_token

        await vault.delete("sys/auth/userpass")

        rejected = await vault.read("auth/token/lookup-self", token=token)
        assert isinstance(rejected, PermissionDenied)


@on_loop
async def test_a_user_is_shown_without_the_password() -> None:
    async with started_vault() as vault:
        await _with_bob(vault, token_policies="p1,default")

        shown = data_of(await vault.read("auth/userpass/users/bob"))

        assert shown["token_policies"] == ["p1", "default"]
        assert "password" not in str(shown)


@on_loop
async def test_policies_given_by_their_older_name_are_shown_by_both() -> None:
    async with started_vault() as vault:
        await _with_bob(vault, policies="p1")
        older = data_of(await vault.read("auth/userpass/users/bob"))
        await vault.write("auth/userpass/users/bob", {"token_policies": "p2"})
        newer = data_of(await vault.read("auth/userpass/users/bob"))

        assert (older["policies"], older["token_policies"]) == (["p1"], ["p1"])
        assert "policies" not in newer


@on_loop
async def test_a_deleted_user_is_gone() -> None:
    async with started_vault() as vault:
        await _with_bob(vault)
        await vault.delete("auth/userpass/users/bob")

        assert isinstance(await vault.read("auth/userpass/users/bob"), NotFound)
        assert isinstance(await _login(vault, "pw"), InvalidRequest)


@on_loop
async def test_a_user_bound_to_addresses_logs_in_from_there_alone() -> None:
    async with started_vault() as vault:
        await _with_bob(vault, token_bound_cidrs=["10.0.0.0/8"])

        near = await _login(vault, "pw", remote_address="10.1.2.3")
        far = await _login(vault, "pw", remote_address="11.1.2.3")

        assert isinstance(near, Response)
        assert isinstance(far, PermissionDenied)


def _with_hash(vault, hashed):
    vault.write("sys/auth/userpass", {"type": "userpass"})
    data_of(vault.write("auth/userpass/users/bob", {"password_hash": hashed}))


def _stored_hash(vault):
    storage = vault.fake.view().mount_storage(vault.data("sys/auth/userpass")["uuid"])
    return storage.get(USERS.path("bob"), User).password_hash


@pytest.fixture
def rounds(monkeypatch):
    """Count the rounds of bcrypt instead of running them. Only the password "pw" fits."""
    counted = []
    monkeypatch.setattr(primitives, "PASSWORD_COST", PASSWORD_COST)  # the real costs, from the time of the import
    monkeypatch.setattr("conclave.methods.userpass.method._NOBODYS_HASH", _NOBODYS_HASH)

    def run(password, salt):
        counted.append(2 ** int(salt[4:6]))
        return password == b"pw"

    with client() as vault:
        vault.write("sys/auth/userpass", {"type": "userpass"})
        monkeypatch.setattr(bcrypt, "checkpw", run)
        monkeypatch.setattr(bcrypt, "hashpw", run)
        yield vault, counted


@pytest.mark.parametrize("password", ["no", "x" * 73])
@pytest.mark.parametrize("kind", ["$2a$10", "$2b$10", "$2y$05", "$2b$12"])
def test_every_failed_login_does_the_same_work(rounds, kind, password):
    vault, counted = rounds
    _with_hash(vault, kind + _HASH.removeprefix("$10"))

    for user in ("bob", "nobody"):
        counted.clear()
        assert "invalid username or password" in rejection(vault.run(_login(vault.fake, password, user=user)))
        assert sum(counted) == 2**PASSWORD_COST_MAX


def test_the_right_password_is_only_quicker_if_no_guess_beside_it_has_failed(rounds, monkeypatch):
    vault, counted = rounds
    _with_hash(vault, "$2b" + _HASH)
    counted.clear()
    assert auth_of(vault.run(_login(vault.fake, "pw")))
    assert counted == [2**10]
    has_begun, has_failed = threading.Event(), threading.Event()
    check, authenticated = bcrypt.checkpw, method._authenticated

    async def noting(ctx, name, password):
        if password == "pw":
            has_begun.set()  # The guess waits for this, so that both logins overlap.
        return await authenticated(ctx, name, password)

    monkeypatch.setattr(method, "_authenticated", noting)
    monkeypatch.setattr(
        bcrypt, "checkpw", lambda text, salt: (has_begun if text == b"no" else has_failed).wait() and check(text, salt)
    )

    async def burst():
        wrong, right = (asyncio.ensure_future(_login(vault.fake, each)) for each in ("no", "pw"))
        await wrong
        counted.clear()
        has_failed.set()
        return await right

    assert auth_of(vault.run(burst()))
    assert sum(counted) == 2**PASSWORD_COST_MAX


@pytest.mark.parametrize(("cost", "prefix", "password"), [(5, b"2b", "pw"), (7, b"2b", "pw"), (5, b"2a", "x" * 80)])
def test_simultaneous_logins_succeed_and_replace_a_hash_of_another_cost(monkeypatch, cost, prefix, password):
    monkeypatch.setattr(primitives, "PASSWORD_COST", 6)

    async def at_once(fake):
        return await asyncio.gather(*(_login(fake, password) for _ in range(3)))

    with client() as vault:
        _with_hash(vault, bcrypt.hashpw(password.encode()[:72], bcrypt.gensalt(cost, prefix)).decode())

        assert all(map(auth_of, vault.run(at_once(vault.fake))))
        replaced = _stored_hash(vault)

        assert replaced.startswith(f"${prefix.decode()}$06$")
        assert auth_of(vault.run(_login(vault.fake, password)))
        assert _stored_hash(vault) == replaced
