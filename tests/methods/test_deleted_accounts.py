"""Deleting a user or a role revokes its tokens, and so does an administrator's reset of a password."""

import bcrypt
import pytest

from conclave.core.leases import revoked_logins
from conclave.core.leases.revocation import REVOKED_AT_ONCE_MAX
from conclave.sdk import Context, Login, Response, TokenParameters, operation
from conclave.sdk.auth.deletions import TOKENS_REVOKED
from conclave.sdk.auth.named_roles import RoleMethod, role_path
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, TooManyRequests
from conclave.testing.additions import added
from conclave.testing.server import Server
from tests.clients import client
from tests.support.grants import CI_ROLE, add_provider, add_user, log_in, put_policy, rule
from tests.support.identity_provider import CURVE, sign
from tests.support.login_defaults import check_deletion_ends_access

MANY = 3 * REVOKED_AT_ONCE_MAX


@pytest.fixture
def vault():
    with Server() as server:
        for kind in ("userpass", "approle"):
            server.enable_auth(kind)
        add_provider(server)
        put_policy(server, "creator", rule("auth/token/create*", "update"), rule("auth/userpass/users/*", "update"))
        yield server


def user(vault, name):
    add_user(vault, name, "creator")
    return f"auth/userpass/users/{name}", lambda: log_in(vault, name.upper())


def approle(vault, name, **fields):
    fields |= {"role_id": name, "bind_secret_id": False, "token_bound_cidrs": "0.0.0.0/0", "token_policies": "creator"}
    vault.write(f"auth/approle/role/{name}", fields)
    return f"auth/approle/role/{name.upper()}", lambda: vault.login("auth/approle/login", {"role_id": name})


def shared_role(vault, name):
    vault.write(f"auth/jwt/role/{name}", CI_ROLE | {"token_policies": "creator"})
    jwt = sign({"sub": "job", "aud": "a", "exp": 4_000_000_000, "nbf": 1, "iat": 1, "groups": []}, CURVE)
    return f"auth/jwt/role/{name}", lambda: vault.login("auth/jwt/login", {"role": name.upper(), "jwt": jwt})


def token_role(vault, name):
    vault.write(f"auth/token/roles/{name}", {"allowed_policies": "creator", "path_suffix": "first"})
    return f"auth/token/roles/{name}", lambda: child_of(vault, f"create/{name}")


def child_of(client, path, **fields):
    return client.with_token(client.write(f"auth/token/{path}", fields).auth.client_token)


def works(client):
    try:
        return bool(client.read("auth/token/lookup-self"))
    except PermissionDenied:
        return False


def leases(vault, prefix="auth/approle/login/"):
    try:
        return len(vault.list(f"sys/leases/lookup/{prefix}"))
    except NotFound:
        return 0


each_kind = pytest.mark.parametrize("create", [user, approle, shared_role, token_role])


@each_kind
def test_a_deletion_ends_the_tokens_and_their_children_but_not_those_of_a_similar_name(vault, create):
    (path, login), (_, other_login) = create(vault, "web"), create(vault, "web2")
    own, other = login(), other_login()
    child = child_of(own, "create")

    response = vault.delete(path)

    assert [works(each) for each in (own, child, other)] == [False, False, True]
    assert TOKENS_REVOKED in response.warnings


@each_kind
def test_a_deletion_can_keep_the_tokens(vault, create):
    path, login = create(vault, "web")
    own = login()

    response = vault.delete(path, {"keep_tokens": "true"})

    assert works(own)
    assert TOKENS_REVOKED not in response.warnings


@each_kind
def test_the_wish_to_keep_the_tokens_may_be_in_the_body(vault, create):
    path, login = create(vault, "web")
    own = login()

    vault._request(b"DELETE", path, fields={"keep_tokens": True})

    assert works(own)


def made_by(client):
    """Return a token of each kind that a client can create."""
    orphan = child_of(client, "create-orphan")
    paths = "create", "create-orphan", "create/daemon"
    return [
        child_of(creator, path, type=token_type)
        for creator in (client, child_of(client, "create"), orphan, child_of(orphan, "create"))
        for path in paths
        for token_type in ("service", "batch")
    ]


@each_kind
@pytest.mark.parametrize("keeps", [False, True])
def test_no_token_that_was_created_without_sudo_outlives_a_deletion(vault, create, keeps):
    vault.write("auth/token/roles/daemon", {"orphan": True})
    (path, login), (_, other_login) = create(vault, "web"), create(vault, "web2")
    own, others = made_by(login()), made_by(other_login())

    vault.delete(path, {"keep_tokens": keeps})

    assert {works(each) for each in own} == {keeps}
    vault.advance(5)
    assert ({works(each) for each in own}, {works(each) for each in others}) == ({keeps}, {True})


def test_an_orphan_ends_with_a_user_whose_own_tokens_are_gone(vault):
    path, login = user(vault, "ada")
    own = login()
    orphan = child_of(own, "create-orphan")
    own.write("auth/token/revoke-self")

    vault.write(path, {"password": "new"})

    assert (works(orphan), leases(vault, "auth/token/create-orphan/")) == (False, 0)


@pytest.mark.parametrize("token_type", ["service", "batch"])
def test_an_orphan_that_was_created_with_sudo_outlives_its_creator(vault, token_type):
    put_policy(vault, "creator", rule("auth/token/create*", "update sudo"))
    path, login = user(vault, "ada")
    orphan = child_of(login(), "create-orphan", type=token_type)

    vault.delete(path)

    vault.advance(5)
    assert works(orphan)


@pytest.mark.parametrize("create", [user, approle, shared_role])
def test_a_deletion_ends_the_batch_tokens_of_logins_but_not_those_of_others_or_a_successor(vault, create):
    for method in ("userpass", "approle", "jwt"):
        vault.write(f"sys/auth/{method}/tune", {"token_type": "batch"})
    (path, login), (_, other_login) = create(vault, "web"), create(vault, "web2")
    own, other = login(), other_login()

    response = vault.delete(path)

    vault.advance(5)
    assert [works(each) for each in (own, other, create(vault, "web")[1]())] == [False, True, True]
    assert TOKENS_REVOKED in response.warnings


def test_a_reset_ends_the_batch_tokens_only_at_its_own_auth_method(vault):
    vault.write("sys/auth/userpass2", {"type": "userpass"})
    tokens = []
    for method in ("userpass", "userpass2"):
        vault.write(f"auth/{method}/users/ada", {"password": "p", "token_type": "batch"})
        tokens.append(vault.login(f"auth/{method}/login/ada", {"password": "p"}))

    vault.write("auth/userpass/users/ada/password", {"password": "new"})

    vault.advance(0.001)
    tokens.append(vault.login("auth/userpass/login/ada", {"password": "new"}))
    assert [works(each) for each in tokens] == [False, True, True]


class Unconfirmed(RoleMethod):
    """A plugin whose logins have no `confirm`."""

    type = "unconfirmed"

    @operation("role/{name}", update=True)
    def write_role(self, ctx: Context, name: str) -> Response:
        """Create a role."""
        ctx.storage.put(role_path(name), b"role")
        return Response()

    @operation("login/{name}", update=True, authenticated=False)
    def login(self, ctx: Context, name: str) -> Response:
        """Log in."""
        del ctx
        return Response(login=Login(name, name, TokenParameters(), role=name))


def test_a_plugins_role_takes_its_tokens_and_unfinished_logins_along():
    with added((), [Unconfirmed], {}, ()), client() as vault:
        vault.write("sys/auth/own", {"type": "unconfirmed"})
        vault.write("auth/own/role/web")

        check_deletion_ends_access(vault, "auth/own/role/web", lambda: vault.write("auth/own/login/Web", token=""))


@pytest.mark.parametrize("token_type", ["service", "batch"])
def test_a_role_that_no_metadata_names_takes_batch_tokens_and_orphans_along(token_type):
    with added((), [Unconfirmed], {}, ()), Server() as vault:
        vault.write("sys/auth/own", {"type": "unconfirmed", "config": {"token_type": token_type}})
        vault.write("auth/own/role/web")
        put_policy(vault, "default", rule("auth/token/*", "read update"))
        token = vault.login("auth/own/login/web", {})
        last = child_of(token, "create-orphan") if token_type == "service" else token
        assert works(last)

        vault.delete("auth/own/role/web")

        assert not works(last)


def test_many_tokens_are_invalid_at_once_and_a_successor_keeps_its_own(vault):
    path, login = approle(vault, "web")
    earlier = [login() for _ in range(MANY)]
    vault.advance(1)

    vault.delete(path)

    assert not any(map(works, earlier))
    vault.advance(0.001)
    later = approle(vault, "web")[1]()
    vault.fail_over()
    vault.advance(5)
    assert (leases(vault), works(later), any(map(works, earlier))) == (1, True, False)


def test_a_role_that_is_deleted_during_a_walk_loses_all_its_tokens(vault):
    roles = [approle(vault, name) for name in "abc"]
    tokens = [login() for _, login in roles for _ in range(MANY)]

    async def delete_all():
        for path, _ in roles:
            await vault._running.fake.delete(path)

    vault.run(delete_all())
    vault.advance(5)

    assert (leases(vault), any(map(works, tokens))) == (0, False)


def test_a_deletion_waits_while_too_many_others_are_in_progress(vault, monkeypatch):
    monkeypatch.setattr(revoked_logins, "NAMES_MAX", 1)
    monkeypatch.setattr(revoked_logins, "next_leases", lambda *_: ([], 0))
    (first, login), (second, _) = approle(vault, "a"), approle(vault, "b")
    login()
    vault.delete(first)

    with pytest.raises(TooManyRequests):
        vault.delete(second)

    assert vault.read(second)


@pytest.mark.parametrize("route", ["", "/password"])
@pytest.mark.parametrize(
    ("fields", "stays"),
    [({"password": "new"}, False), ({"password": "p"}, True), ({"password": "new", "keep_tokens": True}, True)],
)
def test_only_another_password_ends_the_tokens(vault, route, fields, stays):
    path, login = user(vault, "ada")
    own = login()

    vault.write(path + route, fields)

    assert works(own) is stays
    assert works(vault.login("auth/userpass/login/ada", {"password": fields["password"]}))


def test_a_user_who_sets_their_own_password_stays_logged_in(vault):
    path, login = user(vault, "ada")
    own = login()

    own.write(f"{path}/password", {"password": "new"})

    assert works(own)


def test_the_same_hash_ends_no_token_although_a_login_has_replaced_it(vault):
    first, second = ({"password_hash": bcrypt.hashpw(each, bcrypt.gensalt(5)).decode()} for each in (b"p", b"q"))
    vault.write("auth/userpass/users/ada", first)
    own = log_in(vault, "ada")

    vault.write("auth/userpass/users/ada", first)
    assert works(own)
    vault.write("auth/userpass/users/ada", second)
    assert not works(own)


@pytest.mark.parametrize("create", [user, approle])
@pytest.mark.parametrize("keeps", [False, True])
def test_a_successor_gets_the_old_entity_only_if_the_tokens_are_kept(vault, create, keeps):
    path, login = create(vault, "web")
    before = login().read("auth/token/lookup-self").data["entity_id"]

    vault.delete(path, {"keep_tokens": keeps})

    after = create(vault, "web")[1]().read("auth/token/lookup-self").data["entity_id"]
    assert (after == before) is keeps


def test_a_misspelt_wish_to_keep_the_tokens_deletes_nothing(vault):
    path, login = approle(vault, "web")
    own = login()

    with pytest.raises(InvalidRequest, match="keep_tokens"):
        vault.delete(path, {"keep_token": "true"})

    assert works(own)


def test_an_orphan_in_a_namespace_ends_with_its_user_and_not_with_a_namesake_above(vault):
    vault.write("sys/namespaces/shop")
    shop = vault.in_namespace("shop")
    shop.write("sys/auth/userpass", {"type": "userpass"})
    put_policy(shop, "creator", rule("auth/token/create*", "update"))
    shop.write("auth/userpass/users/ada", {"password": "p", "token_policies": "creator"})
    tokens = [
        child_of(shop.login("auth/userpass/login/ada", {"password": "p"}), "create-orphan", type=each)
        for each in ("service", "batch")
    ]

    vault.delete(user(vault, "ada")[0])
    assert all(map(works, tokens))
    shop.delete("auth/userpass/users/ada")
    assert not any(map(works, tokens))


@pytest.mark.parametrize(("deleted", "kept"), [("ab", "Ab"), ("Ab", "ab")])
def test_token_roles_that_differ_only_in_case_keep_their_own_tokens(vault, deleted, kept):
    vault.write("auth/token/roles/daemon", {"orphan": True})
    (path, login), (_, other_login) = token_role(vault, deleted), token_role(vault, kept)
    own = [login(), child_of(vault, f"create/{deleted}", type="batch"), *made_by(login())]
    others = [other_login(), child_of(vault, f"create/{kept}", type="batch"), *made_by(other_login())]

    vault.delete(path)

    assert ({works(each) for each in own}, {works(each) for each in others}) == ({False}, {True})
    vault.advance(5)
    assert ({works(each) for each in own}, {works(each) for each in others}) == ({False}, {True})
