"""A mount whose plugin is missing or broken gives a clear error, and everything resumes when the plugin is back."""

import sys

import pytest

from conclave import engines
from conclave.sdk import Operation
from tests.clients import auth_of, is_done, rejection
from tests.support.accounts import forgotten
from tests.support.fakes import request_for
from tests.support.shop import rule, token_with

ABSENCES = pytest.mark.parametrize("absence", [None, "raise ValueError"], ids=["missing", "broken"])


def catch_up(vault):
    """Let the imports end, and the jobs and a round of sweeping run."""
    vault.run(engines.REGISTRY.load("tickets"))
    vault.run(engines.DATABASES.load("folder-database-plugin"))
    for _ in range(3):
        vault.pass_time(61)


def issue(vault, namespace=""):
    vault.write(f"{namespace}sys/mounts/t", {"type": "tickets"})
    return vault.write(f"{namespace}t/issue/7").lease.lease_id


@ABSENCES
@pytest.mark.parametrize("namespace", ["", "team/"])
def test_leases_tasks_and_sweeping_wait_for_the_plugin(site, vault, absence, namespace):
    vault.write("sys/namespaces/team")
    lease_id = issue(vault, namespace)
    site.restart(vault, absence)

    outcomes = [vault.read(f"{namespace}t/left/7"), vault.write(f"{namespace}sys/leases/renew", {"lease_id": lease_id})]
    assert all('the plugin "tickets"' in rejection(each) for each in outcomes)
    assert is_done(vault.write(f"{namespace}sys/mounts/t/tune", {"description": "waiting"}))
    catch_up(vault)
    site.restart(vault)
    assert vault.data(f"{namespace}t/left/7")["left"] == ["lease", "task", "swept"]

    catch_up(vault)
    assert vault.data(f"{namespace}t/left/7")["left"] == []


@ABSENCES
@pytest.mark.parametrize("removed", ["team/sys/mounts/t", "sys/namespaces/team"])
def test_the_leases_of_a_removed_mount_are_revoked_when_the_plugin_is_back(site, vault, absence, removed):
    vault.write("sys/namespaces/team")
    issue(vault, "team/")
    site.restart(vault, absence)

    vault.delete(removed)
    catch_up(vault)
    site.restart(vault)
    catch_up(vault)

    assert sys.modules["conclave_sample"].ENDED == ["7"]


@ABSENCES
def test_revocations_and_reloads_are_unavailable_without_the_plugin(site, vault, absence):
    lease_id = issue(vault)
    site.restart(vault, absence)

    for path, body in [
        ("sys/leases/revoke", {"lease_id": lease_id}),
        ("sys/leases/revoke-prefix/t", {}),
        ("sys/plugins/reload/backend", {"mounts": "t"}),
        ("sys/plugins/reload/backend", {"plugin": "tickets"}),
        ("sys/plugins/reload/secret/tickets", {}),
    ]:
        message = rejection(vault.write(path, body))
        assert message.startswith("NotLoaded"), path
        assert f'this node {"cannot load" if absence else "does not have"} the plugin "tickets"' in message
    assert forgotten(vault.write("sys/leases/revoke-force/t")) == 1


def test_a_mount_moves_without_its_plugin_but_not_into_a_namespace(site, vault):
    vault.write("sys/namespaces/team")
    issue(vault)
    site.restart(vault, None)

    assert 'the plugin "tickets"' in rejection(vault.write("sys/remount", {"from": "t", "to": "team/t"}))
    vault.write("sys/remount", {"from": "t", "to": "u"})
    assert vault.data("sys/mounts/u")["running_plugin_version"] == ""
    site.restart(vault)
    catch_up(vault)

    assert vault.data("u/left/7")["left"] == []


@ABSENCES
def test_tokens_stay_valid_without_their_method(site, vault, absence):
    vault.write("sys/auth/door", {"type": "door"})
    token = auth_of(vault.write("auth/door/login", token="")).client_token
    site.restart(vault, absence)

    assert rejection(vault.write("auth/door/login", token="")).endswith(
        'cannot load the plugin "door" of this auth method; its log has the reason'
        if absence
        else 'does not have the plugin "door" of this auth method'
    )
    assert 'the plugin "door"' in rejection(vault.write("auth/token/renew-self", token=token))
    assert vault.data("auth/token/lookup-self", token=token)["display_name"] == "door-ada"

    site.restart(vault)
    assert auth_of(vault.write("auth/token/renew-self", token=token)).lease_duration == 7200


@pytest.mark.parametrize("path", ["t/left/7", "sys/internal/help/t/left/7", "sys/internal/specs/openapi", "sys/search"])
def test_the_first_request_after_a_start_waits_for_the_import(site, vault, path):
    issue(vault)
    site.restart(vault)

    outcome = vault.read(path, query={"query": "a"})

    assert outcome.data or b"/t/left/" in outcome.raw


def test_other_requests_work_without_the_plugin(site, vault):
    issue(vault)
    site.restart(vault, "raise ValueError")

    assert b"/secret/data/" in vault.read("sys/internal/specs/openapi").raw
    assert vault.data("sys/search", query={"query": "a"})["results"] == []


@ABSENCES
def test_database_accounts_wait_for_their_plugin(site, vault, absence, tmp_path):
    accounts = tmp_path / "accounts"
    accounts.mkdir()
    vault.write("sys/mounts/db", {"type": "database"})
    vault.write(
        "db/config/a", {"plugin_name": "folder-database-plugin", "connection_url": str(accounts), "allowed_roles": "*"}
    )
    vault.write("db/roles/a", {"db_name": "a", "default_ttl": 60})
    vault.write("db/static-roles/s", {"db_name": "a", "username": "s", "rotation_period": 60})
    name, first = vault.data("db/creds/a")["username"], vault.data("db/static-creds/s")["password"]
    site.restart(vault, absence)

    assert 'plugin "folder-database-plugin"' in rejection(vault.read("db/creds/a"))
    catch_up(vault)
    assert (accounts / name).exists()
    assert vault.data("db/static-creds/s")["password"] == first

    site.restart(vault)
    catch_up(vault)
    assert not (accounts / name).exists()
    assert vault.data("db/static-creds/s")["password"] == (accounts / "s").read_text() != first


def test_a_forwarded_write_names_the_node_that_lacks_the_plugin(site, vault):
    issue(vault)
    site.restart(vault, None)

    request, outcomes = request_for(Operation.UPDATE, "t/issue/8", token=vault.fake.root, forwarded_by="other"), []

    async def forward():
        vault.fake.vault.execution.execute(request, b"id", outcomes.append)

    vault.run(forward())
    vault.turn(10)

    assert "the active node does not have" in rejection(*outcomes)


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_sys_exit_in_an_engine_does_not_stop_the_node(site, vault, kind):
    issue(vault)
    site.restart(vault, f"{kind} leave(*_, **__): raise SystemExit\nTickets.left = Tickets.end_lease = leave")

    assert rejection(vault.read("t/left/7")) == "InternalError: internal error"
    catch_up(vault)
    site.restart(vault)
    catch_up(vault)
    assert vault.data("t/left/7")["left"] == []


def test_sys_exit_in_a_hook_does_not_stop_the_node(site, vault):
    issue(vault)
    token = token_with(vault, rule("t/*", "update"))
    site.restart(vault, "def leave(*_): raise SystemExit\nTickets.exists = leave")

    assert rejection(vault.write("t/issue/7", token=token)) == "InternalError: internal error"
