"""The lockout of users that only a real directory knows."""

import pytest

from conclave.core.login import lockout
from conclave.core.login.lockout import Existence
from tests.clients import client
from tests.core.login.test_lockout import Method
from tests.support.slapd import PEOPLE, slapd_server


@pytest.mark.servers
@pytest.mark.parametrize(("searches", "stored"), [(True, ["bob"]), (False, ["bob", "x"])])
def test_invented_names_do_not_prevent_the_lockout_of_a_directorys_user(monkeypatch, searches, stored):
    monkeypatch.setattr(lockout, "NAMES_MAX", 2)
    monkeypatch.setitem(lockout.STORED_MAX, Existence.UNCERTAIN, 1)
    with slapd_server() as server, client() as vault:
        server.add_person("bob")
        method = Method(vault, "ldap")
        method.write("auth/ldap/config", **server.login_config if searches else {"url": server.url, "userdn": PEOPLE})
        assert searches or not method.is_locked()  # Without a search, only an earlier login shows that a user exists.

        for name in ("bob", *"xxyyzz", "BOB"):
            method.fail(name, 1)
        assert method.is_locked("z")
        method.new_term()

        assert (method.is_locked(), method.listed()) == (True, stored)
