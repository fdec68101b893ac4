"""Accounts in an external system, from their first second to their last."""

import asyncio
from collections.abc import Iterator

import pytest

from conclave.core.background.job_runner import MOUNT_RUNNING_MAX
from conclave.core.leases.disabled_mounts import disabled_mounts
from conclave.core.leases.jobs import FAILING_ATTEMPTS
from conclave.core.request.outcomes import Outcome
from conclave.sdk.engine import MountContext, Response
from conclave.sdk.errors import Unavailable
from tests.clients import Client, auth_of, client, is_done, rejection
from tests.support.accounts import Accounts, Outside, forgotten
from tests.support.fakes import data_of


class World:
    """A vault with an engine at `outside/`, and the system that it manages."""

    def __init__(self, vault: Client, outside: Outside) -> None:
        self.vault = vault
        self.outside = outside

    def credentials(self, role: str = "app", **more: object) -> tuple[str, str]:
        """Return the name of a new account, and its lease."""
        response = self.vault.read(f"outside/creds/{role}", **more)
        assert isinstance(response, Response), response
        assert response.lease is not None
        return data_of(response)["username"], response.lease.lease_id

    def pass_time(self, seconds: float) -> None:
        """Let time pass, and all that is due then be done as far as it can be."""
        self.vault.pass_time(seconds)

    def settle(self) -> None:
        self.vault.pass_time(0)

    def leases(self, role: str = "app") -> list[str]:
        listed = self.vault.list(f"sys/leases/lookup/outside/creds/{role}")
        return data_of(listed)["keys"] if isinstance(listed, Response) else []


@pytest.fixture
def world() -> Iterator[World]:
    outside = Outside()
    with client({"accounts": Accounts(outside)}) as vault:
        assert is_done(vault.write("sys/mounts/outside", {"type": "accounts"}))
        vault.write("outside/roles/app", {"ttl": 3600, "max_ttl": 7200})
        yield World(vault, outside)


def lease_of(outcome: Outcome) -> tuple[int, bool]:
    assert isinstance(outcome, Response), outcome
    assert outcome.lease is not None
    return outcome.lease.duration_seconds, outcome.lease.renewable


def test_an_account_lives_as_long_as_its_lease(world: World) -> None:
    name, lease_id = world.credentials()
    described = data_of(world.vault.write("sys/leases/lookup", {"lease_id": lease_id}))

    assert lease_id.startswith("outside/creds/app/")
    assert (described["ttl"], described["renewable"], described["path"]) == (3600, True, "outside/creds/app")
    assert list(world.outside.accounts) == [name]

    world.pass_time(3601)

    assert world.outside.accounts == {}
    assert rejection(world.vault.write("sys/leases/lookup", {"lease_id": lease_id})) == "InvalidRequest: invalid lease"
    assert world.leases() == []


def test_renewing_a_lease_prolongs_the_account_up_to_the_maximum(world: World) -> None:
    name, lease_id = world.credentials()
    first_end = world.outside.accounts[name]
    world.pass_time(600)

    assert lease_of(world.vault.write("sys/leases/renew", {"lease_id": lease_id, "increment": "1h"})) == (3600, True)
    assert world.outside.accounts[name] == first_end + 600 * 10**9
    capped = world.vault.write(f"sys/leases/renew/{lease_id}", {"increment": "9h"})

    assert lease_of(capped) == (6600, True)
    assert isinstance(capped, Response)
    assert capped.warnings == ['TTL of "9h" exceeded the effective max_ttl of "1h50m"; TTL value is capped accordingly']
    world.pass_time(6601)
    assert world.outside.accounts == {}


def test_a_renewal_that_the_external_system_rejects_changes_nothing(world: World) -> None:
    _, lease_id = world.credentials()
    world.outside.rejects = {"extend"}

    rejected = world.vault.write("sys/leases/renew", {"lease_id": lease_id, "increment": "2h"})

    assert rejection(rejected) == "InvalidRequest: extend: syntax error"
    assert data_of(world.vault.write("sys/leases/lookup", {"lease_id": lease_id}))["ttl"] == 3600


def test_revoking_a_lease_removes_the_account_before_the_response(world: World) -> None:
    _, lease_id = world.credentials()

    assert is_done(world.vault.write("sys/leases/revoke", {"lease_id": lease_id}))
    assert world.outside.accounts == {}
    assert is_done(world.vault.write("sys/leases/revoke", {"lease_id": lease_id}))
    assert rejection(world.vault.write("sys/leases/renew", {"lease_id": lease_id})) == "InvalidRequest: lease not found"


def test_a_revocation_that_fails_says_so_and_is_tried_again_by_itself(world: World) -> None:
    name, lease_id = world.credentials()
    world.outside.is_down = True

    failed = world.vault.write("sys/leases/revoke", {"lease_id": lease_id})

    assert rejection(failed) == "InvalidRequest: failed to revoke entry: [Errno 111] connection refused"
    described = data_of(world.vault.write("sys/leases/lookup", {"lease_id": lease_id}))
    assert described["revoke_error"] == "[Errno 111] connection refused"
    assert rejection(world.vault.write("sys/leases/renew", {"lease_id": lease_id})) == "InvalidRequest: lease expired"
    queued = world.vault.write("sys/leases/revoke", {"lease_id": lease_id, "sync": False})
    assert isinstance(queued, Response)
    assert queued.status == 202

    world.outside.is_down = False
    assert list(world.outside.accounts) == [name]
    world.pass_time(6)

    assert world.outside.accounts == {}
    assert world.leases() == []


def test_leases_that_often_fail_to_end_are_counted_until_they_do(world: World) -> None:
    _, lease_id = world.credentials()
    world.outside.rejects = {"delete"}
    world.vault.write("sys/leases/revoke", {"lease_id": lease_id, "sync": False})
    for _ in range(FAILING_ATTEMPTS + 2):
        world.pass_time(600)

    accessor = world.vault.data("sys/mounts/outside")["accessor"]
    assert world.vault.data("sys/leases/count", query={"type": "irrevocable"}) == {
        "counts": {accessor: 1},
        "lease_count": 1,
    }
    assert world.vault.data("sys/leases", query={"type": "irrevocable"}) == {
        "lease_count": 1,
        "leases": [{"lease_id": lease_id, "error": "delete: syntax error"}],
    }

    world.outside.rejects = set()
    world.pass_time(600)

    assert world.vault.data("sys/leases/count", query={"type": "irrevocable"})["lease_count"] == 0
    assert world.outside.accounts == {}


def test_revoking_by_prefix_removes_every_account_before_the_response(world: World) -> None:
    for _ in range(100):
        world.credentials()

    assert is_done(world.vault.write("sys/leases/revoke-prefix/outside/creds"))

    assert world.outside.accounts == {}
    assert world.leases() == []
    assert world.outside.at_once_max > 1


def test_revoking_by_prefix_says_which_lease_could_not_be_ended(world: World) -> None:
    _, lease_id = world.credentials()
    world.outside.rejects = {"delete"}

    failed = world.vault.write("sys/leases/revoke-prefix/outside")

    reason = "failed to revoke entry: delete: syntax error"
    assert rejection(failed) == f'InvalidRequest: failed to revoke "{lease_id}" (1 / 1): {reason}'


@pytest.mark.parametrize("path", ["revoke", "revoke/{}", "revoke-prefix/outside", "revoke-force/outside"])
@pytest.mark.parametrize("directory", ["sys", "sys/leases"])
def test_each_path_of_revocation_removes_the_account(world: World, directory: str, path: str) -> None:
    _, lease_id = world.credentials()

    assert is_done(
        world.vault.write(f"{directory}/{path.format(lease_id)}", {"lease_id": lease_id} if path == "revoke" else {})
    )

    assert (world.outside.accounts, world.leases()) == ({}, [])


def test_a_lease_is_renewed_at_the_older_paths_too(world: World) -> None:
    _, lease_id = world.credentials()

    assert lease_of(world.vault.write("sys/renew", {"lease_id": lease_id, "increment": 60})) == (60, True)
    assert lease_of(world.vault.write(f"sys/renew/{lease_id}", {"increment": 90})) == (90, True)


@pytest.mark.parametrize("path", ["sys/revoke-prefix/outside", "sys/revoke-force/outside"])
def test_the_older_paths_for_prefixes_need_sudo(world: World, path: str) -> None:
    world.vault.write("sys/policies/acl/writer", {"policy": 'path "sys/*" { capabilities = ["update"] }'})
    token = world.vault.new_token(policies=["writer"]).client_token

    assert rejection(world.vault.write(path, token=token)).startswith("PermissionDenied")


def test_forcing_a_revocation_forgets_the_lease_and_leaves_the_account(world: World) -> None:
    name, lease_id = world.credentials()
    world.outside.is_down = True
    world.vault.write("sys/leases/revoke", {"lease_id": lease_id})

    assert forgotten(world.vault.write("sys/leases/revoke-force/outside")) == 1

    assert world.leases() == []
    world.outside.is_down = False
    world.pass_time(100)
    assert list(world.outside.accounts) == [name]


def test_accounts_end_with_the_token_that_asked_for_them(world: World) -> None:
    token = world.vault.new_token(policies=["root"], ttl="1h").client_token
    child = world.vault.write("auth/token/create", {"policies": ["root"], "ttl": "30m"}, token=token)
    assert isinstance(child, Response)
    assert child.auth is not None
    for _ in range(40):
        world.credentials(token=token)
    world.credentials(token=child.auth.client_token)
    other, _ = world.credentials()

    world.vault.write("auth/token/revoke", {"token": token})
    world.settle()

    assert list(world.outside.accounts) == [other]


def test_accounts_end_with_a_token_that_expires(world: World) -> None:
    token = world.vault.new_token(policies=["root"], ttl="1m").client_token
    world.credentials(token=token)

    world.pass_time(61)

    assert world.outside.accounts == {}


def test_a_batch_token_gets_nothing_that_outlives_it(world: World) -> None:
    world.vault.write("sys/policies/acl/all", {"policy": 'path "*" { capabilities = ["read"] }'})
    token = world.vault.new_token(policies=["all"], ttl="1m", type="batch").client_token

    response = world.vault.read("outside/creds/app", token=token)

    assert lease_of(response) == (60, True)


def test_a_token_with_one_use_left_gets_no_account(world: World) -> None:
    token = world.vault.new_token(policies=["root"], num_uses=1).client_token

    response = world.vault.read("outside/creds/app", token=token)

    assert rejection(response).startswith("InvalidRequest: a token with one use left")
    assert world.outside.reached == {}


def test_disabling_the_engine_removes_its_accounts_and_frees_its_path(world: World) -> None:
    for _ in range(40):
        world.credentials()
    world.outside.is_down = True

    assert is_done(world.vault.delete("sys/mounts/outside"))
    assert is_done(world.vault.write("sys/mounts/outside", {"type": "kv"}))
    world.settle()
    assert len(world.outside.accounts) == 40

    world.outside.is_down = False
    world.pass_time(6)

    assert world.outside.accounts == {}
    assert world.outside.sessions == 0
    assert closing(world) == ([], [])


def test_forcing_ends_the_waiting_for_a_system_that_never_comes_back(world: World) -> None:
    world.credentials()
    world.outside.is_down = True
    world.vault.delete("sys/mounts/outside")
    world.settle()
    assert closing(world) != ([], [])

    world.vault.write("sys/leases/revoke-force/outside")
    world.settle()

    assert closing(world) == ([], [])


def closing(world: World) -> tuple[list[str], list[str]]:
    """Return the mounts that are being closed, and the jobs of all mounts."""
    view = world.vault.fake.view()
    return view.area("closing-mounts").list(), view.area("errands").list()


def test_an_account_that_could_not_be_made_leaves_no_lease(world: World) -> None:
    world.outside.rejects = {"create"}

    assert rejection(world.vault.read("outside/creds/app")) == "InvalidRequest: create: syntax error"
    world.settle()

    assert world.leases() == []
    assert world.outside.reached["delete"] == 1


def test_an_account_whose_making_was_not_confirmed_is_removed(world: World) -> None:
    world.outside.loses_responses = True

    assert rejection(world.vault.read("outside/creds/app")) == "Unavailable: the connection broke"

    assert world.outside.accounts == {}  # before the client heard that it failed
    world.outside.loses_responses = False
    world.pass_time(20)

    assert world.outside.accounts == {}


def test_a_rejection_does_not_wait_long_for_a_system_that_is_away(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.core.node.execution.ROLLBACK_SECONDS_MAX", 0.01)
    world.outside.loses_responses = True
    world.outside.gates["delete"] = asyncio.Event()

    assert rejection(world.vault.read("outside/creds/app")) == "Unavailable: the connection broke"
    assert len(world.outside.accounts) == 1
    world.outside.loses_responses = False
    world.outside.gates["delete"].set()
    world.settle()

    assert world.outside.accounts == {}


def test_what_may_still_be_under_way_is_removed_once_more(world: World) -> None:
    world.outside.rejects = {"create"}
    world.vault.read("outside/creds/app")
    world.settle()
    world.outside.accounts["late"] = 0

    world.pass_time(13)
    world.pass_time(1000)

    assert world.outside.reached["delete"] == 2
    assert closing(world) == ([], [])


def test_what_a_system_received_before_it_was_away_is_removed_once_more(world: World) -> None:
    world.outside.is_down = True
    world.vault.read("outside/creds/app")
    world.pass_time(20)
    world.outside.is_down = False
    world.pass_time(6)
    asked = world.outside.reached["delete"]

    world.pass_time(13)
    world.pass_time(1000)

    assert world.outside.reached["delete"] == asked + 1
    assert closing(world) == ([], [])


def test_a_system_that_is_down_holds_up_no_other(world: World) -> None:
    for target in ("one", "two"):
        world.vault.write(f"outside/roles/{target}", {"ttl": 60, "target": target})
        for _ in range(20):
            world.credentials(target)
    world.outside.rejects = set()
    one_is_down(world)

    world.pass_time(61)

    assert {name.split("-")[1] for name in world.outside.accounts} == {"one"}


def one_is_down(world: World) -> None:
    engine = world.vault.fake.pipeline.engines["accounts"]
    end_lease = type(engine).end_lease

    async def reject_one(ctx: object, lease: object) -> object:
        if lease.target == "one":  # type: ignore[attr-defined]
            raise ConnectionRefusedError
        return await end_lease(engine, ctx, lease)  # type: ignore[arg-type, misc]

    engine.end_lease = reject_one  # type: ignore[method-assign, assignment]


def test_a_system_that_cannot_be_reached_is_asked_by_one_at_a_time(world: World) -> None:
    for _ in range(50):
        world.credentials()
    world.outside.is_down = True
    world.pass_time(3601)
    asked = world.outside.reached["delete"]
    assert asked <= MOUNT_RUNNING_MAX

    for _ in range(10):
        world.pass_time(5)

    assert world.outside.reached["delete"] <= asked + 10


def test_no_more_accounts_of_a_mount_are_removed_at_once_than_its_share(world: World) -> None:
    for _ in range(100):
        world.credentials()
    world.outside.at_once_max = 0

    world.pass_time(3601)

    assert world.outside.accounts == {}
    assert world.outside.at_once_max <= MOUNT_RUNNING_MAX


def test_new_settings_close_what_was_open_with_the_old_ones(world: World) -> None:
    world.credentials()
    world.vault.write("outside/config", {"address": "two"})
    world.credentials()

    assert world.outside.sessions == 1


def test_sealing_closes_what_engines_had_open(world: World) -> None:
    world.credentials()

    world.vault.write("sys/seal")
    world.vault.turn(10)

    assert world.outside.sessions == 0


def test_a_task_runs_when_it_is_due_and_plans_itself_again(world: World) -> None:
    world.vault.write("outside/notes/a")
    world.pass_time(5)
    assert rejection(world.vault.read("outside/notes/a")) == "NotFound"

    for _ in range(3):
        world.pass_time(10)

    assert world.vault.data("outside/notes/a") == {"count": 3}


def test_a_wrapped_account_has_its_lease_inside(world: World) -> None:
    wrapped = world.vault.read("outside/creds/app", wrap_ttl_seconds=60)
    assert isinstance(wrapped, Response)
    assert wrapped.wrap_info is not None
    assert wrapped.lease is None

    response = world.vault.write("sys/wrapping/unwrap", token=wrapped.wrap_info.token)

    assert lease_of(response) == (3600, True)


def test_an_account_that_is_not_handed_out_is_removed(world: World) -> None:
    assert data_of(world.vault.write("outside/forgotten")) == {"done": True}
    world.settle()

    assert world.outside.reached["create"] == 1
    assert world.outside.accounts == {}


def test_a_revocation_by_prefix_that_takes_long_goes_on_behind_the_response(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("conclave.system.routes.leases.PREFIX_SECONDS_MAX", 0.01)
    world.credentials()
    world.outside.gates["delete"] = asyncio.Event()

    response = world.vault.write("sys/leases/revoke-prefix/outside")

    assert isinstance(response, Response)
    assert response.status == 202
    world.outside.gates["delete"].set()
    world.settle()
    assert world.outside.accounts == {}


def test_what_is_forced_while_it_is_being_undone_does_not_come_back(world: World) -> None:
    world.outside.rejects = {"create"}
    world.outside.gates["delete"] = asyncio.Event()
    world.vault.fake.vault.jobs.roll_back = _nothing  # type: ignore[method-assign]  # the background does it
    world.vault.read("outside/creds/app")
    world.settle()
    assert world.outside.reached["delete"] == 1

    world.vault.write("sys/leases/revoke-force/outside")
    world.outside.gates["delete"].set()
    world.settle()

    assert closing(world) == ([], [])


async def _nothing(lease_ids: object, seconds: float) -> None:
    del lease_ids, seconds


def test_moving_the_engine_removes_its_accounts(world: World) -> None:
    world.credentials()

    assert isinstance(world.vault.write("sys/remount", {"from": "outside", "to": "elsewhere"}), Response)
    world.pass_time(2)

    assert world.outside.accounts == {}
    assert isinstance(world.vault.read("elsewhere/creds/app"), Response)


def test_accounts_end_with_a_token_whose_children_live_on(world: World) -> None:
    token = world.vault.new_token(policies=["root"], ttl="1h").client_token
    made = world.vault.write("auth/token/create", {"policies": ["root"], "ttl": "30m"}, token=token)
    child = auth_of(made).client_token
    world.credentials(token=token)
    kept, _ = world.credentials(token=child)

    world.vault.write("auth/token/revoke-orphan", {"token": token})
    world.settle()

    assert list(world.outside.accounts) == [kept]


def test_a_task_that_plans_itself_for_the_past_does_not_run_without_a_pause(world: World) -> None:
    engine = world.vault.fake.pipeline.engines["accounts"]
    runs: list[str] = []

    def run_task(ctx: MountContext, task: str) -> None:
        runs.append(task)
        ctx.schedule(task, 0)

    engine.run_task = run_task  # type: ignore[method-assign]
    world.vault.write("outside/notes/a")

    world.pass_time(10)
    world.pass_time(1)

    assert len(runs) == 2


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_cleanup_outlasts_its_mount_until_it_succeeds_or_is_forced(world, is_forced):
    runs, failures = [], [Unavailable("down")]

    def kept():
        node = world.vault.fake.vault
        return [each.path for each in disabled_mounts(node.view(node.keys, node.store.reading()))]

    def plan_note(ctx, name):
        ctx.storage.put("left", b"account")
        ctx.schedule(name, ctx.now_ns + 10**10, is_cleanup=name == "cleanup")
        return Response()

    def run_task(ctx, task):
        if failures:
            raise failures[0]
        runs.append((task, ctx.storage.get("left")))

    engine = world.vault.fake.pipeline.engines["accounts"]
    engine.plan_note, engine.run_task = plan_note, run_task
    for name in ("cleanup", "rotation"):
        world.vault.write(f"outside/notes/{name}")

    world.vault.delete("sys/mounts/outside")
    world.pass_time(61)
    world.vault.write("sys/leases/revoke-force/" + ("outside" if is_forced else "outside/creds"))
    assert is_forced or kept() == ["outside/"]
    failures.clear()
    for _ in range(3):
        world.pass_time(61)

    assert runs == ([] if is_forced else [("cleanup", b"account")])
    assert kept() == []
