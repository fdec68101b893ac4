"""A restore revokes the leases that it drops; `pause_jobs` keeps a copy from doing that, or anything else outside."""

import asyncio

import pytest

from conclave.core.background.job_runner import PAUSED
from conclave.core.leases.disabled_mounts import disabled_mounts
from conclave.core.routing.namespaces import ROOT_NAMESPACE
from conclave.sdk.engine import Operation, Response
from conclave.storage.state.writeset import Stage
from tests.clients import rejection
from tests.support.accounts import forgotten
from tests.support.fakes import data_of, request_for, until
from tests.support.teams import SEAL
from tests.system.snapshot_files import lead_again, restore, restoring_held_at, saved


def save(teams):
    return teams.vault.run(saved(teams.vault.fake))


def go_back(teams, content):
    assert teams.vault.run(restore(teams.vault.fake, content)) == Response()
    teams.vault.catch_up()


def retry(teams):
    teams.outside.is_down = False
    for _ in range(2):
        teams.pass_time(200)
        teams.vault.catch_up()


def copies(teams):
    """Return the namespace of each disabled mount."""
    root = teams.vault.fake.view()
    namespaces = [ROOT_NAMESPACE, *root.namespaces.descendants(ROOT_NAMESPACE)]
    return [each for each in namespaces for _ in disabled_mounts(root.within(each))]


@pytest.mark.parametrize("prefix", ["", "team/app/"])
def test_only_the_newer_accounts_are_removed(teams, prefix):
    teams.lease(prefix)
    content, kept = save(teams), dict(teams.outside.accounts)
    teams.vault.write("sys/rotate")
    teams.lease(prefix)
    teams.lease(prefix)

    go_back(teams, content)

    assert (teams.outside.accounts, copies(teams)) == (kept, [])


@pytest.mark.parametrize(("parent", "fields"), [("", {}), ("team/", {}), ("", {"seal": SEAL})])
def test_a_newer_namespace_stays_confined_and_encrypted_until_its_accounts_are_gone(teams, parent, fields):
    content = save(teams)
    teams.create("new", parent, **fields)
    teams.create("below", f"{parent}new/")
    teams.lease(f"{parent}new/")
    teams.lease(f"{parent}new/below/")
    teams.outside.is_down = True

    go_back(teams, content)
    assert [(bool(each.id), bool(each.seal_ids)) for each in copies(teams)] == [(True, bool(fields))] * 2
    retry(teams)

    assert (teams.outside.accounts, copies(teams), teams.vault.keys("sys/namespaces")) == ({}, [], ["team/"])


def test_a_namespace_that_was_sealed_at_the_snapshot_revokes_once_it_is_unsealed(teams):
    teams.create("own", seal=SEAL)
    teams.vault.write("sys/namespaces/own/seal")
    content = save(teams)
    teams.unseal("own")
    teams.lease("own/")

    go_back(teams, content)
    teams.unseal("own")
    retry(teams)

    assert teams.outside.accounts == {}


def test_revocations_outlast_an_outage_a_disabled_mount_and_another_restore(teams):
    content = save(teams)
    teams.create("new", seal=SEAL)
    teams.lease("new/")
    teams.lease("")
    teams.outside.is_down = True
    teams.vault.delete("sys/mounts/outside")

    go_back(teams, content)
    go_back(teams, content)
    retry(teams)

    assert (teams.outside.accounts, copies(teams)) == ({}, [])


def test_restoring_the_later_state_ends_the_waiting_revocations(teams):
    earlier, _, later = save(teams), teams.lease(""), save(teams)
    teams.outside.is_down = True

    go_back(teams, earlier)
    go_back(teams, later)
    retry(teams)

    assert len(teams.outside.accounts) == 1


def test_an_account_that_is_being_created_is_removed(teams):
    content, fake = save(teams), teams.vault.fake
    gate = teams.outside.gates["create"] = asyncio.Event()

    async def begin():
        fake.start(request_for(Operation.READ, "outside/creds/app", token=fake.root))
        await until(lambda: "create" in teams.outside.reached)

    teams.vault.run(begin())
    go_back(teams, content)
    gate.set()
    teams.settle()
    assert len(teams.outside.accounts) == 1
    retry(teams)

    assert teams.outside.accounts == {}


def test_a_restore_that_fails_revokes_nothing(teams):
    content, fake = save(teams), teams.vault.fake
    teams.lease("")

    async def fail():
        outcome = await restoring_held_at(fake, Stage.SWAP, content)
        fake.replica.lose_leadership()
        lead_again(fake)
        return await outcome

    assert "nothing has changed" in rejection(teams.vault.run(fail()))
    retry(teams)

    assert (teams.outside.calls, len(teams.leases())) == (["create"], 1)


def test_a_failing_revocation_is_listed_and_can_be_forced(teams):
    content, lease = save(teams), teams.lease("")
    teams.outside.rejects = {"delete"}
    go_back(teams, content)
    for _ in range(3):
        retry(teams)

    listed = teams.vault.data("sys/leases", query={"type": "irrevocable"})["leases"]
    assert forgotten(teams.vault.write("sys/leases/revoke-force/outside")) == 1
    teams.vault.catch_up()

    assert ([each["lease_id"] for each in listed], copies(teams)) == ([lease], [])


def test_a_paused_node_reaches_no_external_system_and_keeps_the_work(teams):
    vault, lease = teams.vault, {"lease_id": teams.lease("")}
    teams.lease("team/")
    vault.write("outside/notes/a")
    vault.fake.vault.jobs.is_paused = True

    assert PAUSED in rejection(vault.read("outside/creds/app"))
    assert PAUSED in rejection(vault.write("sys/leases/renew", lease))
    assert PAUSED in rejection(vault.write("sys/leases/revoke", lease))
    teams.pass_time(4000)
    vault.catch_up()
    assert teams.outside.reached == {"create": 2}
    assert vault.data("sys/seal-status")["warnings"] == [PAUSED]

    vault.fake.vault.jobs.is_paused = False
    retry(teams)
    assert teams.outside.accounts == {}


def test_a_paused_node_does_the_work_that_stays_inside(teams):
    teams.vault.fake.vault.jobs.is_paused = True
    teams.vault.write("sys/mounts/transit", {"type": "transit"})
    data_of(teams.vault.write("transit/keys/a", {"auto_rotate_period": "1h"}))

    teams.pass_time(3601)
    teams.vault.catch_up()

    assert teams.vault.data("transit/keys/a")["latest_version"] == 2
