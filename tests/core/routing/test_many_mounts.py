"""With more mounts, a change of one mount does no more work, and a walk over all of them takes no longer steps."""

import pytest

from conclave.sdk.engine import Operation, Response
from tests.clients import auth_of
from tests.support.fakes import on_loop, started_vault
from tests.support.many_mounts import add_mounts, work_of

FEW, MANY = 300, 900
RULES = 'path "team0007/data/+/app/*" { capabilities = ["read", "list"] }'
LINTED = {"policy": 'path "zz*" { capabilities = ["read"] }'}


@pytest.fixture(autouse=True)
def _steps_by_count(monkeypatch):
    """End steps after a number of items, however fast the machine is."""
    ticks = iter(range(1 << 60))
    monkeypatch.setattr("conclave.sdk.cooperative.perf_counter", lambda: 0.0)
    monkeypatch.setattr("conclave.core.slices.perf_counter", lambda: next(ticks) * 1e-5)


async def changes(fake, name):
    """Return the work of each kind of change, with a read that follows it."""

    async def change(kind, path, fields):
        assert isinstance(await fake.ask(kind, path, fields), Response), path
        await fake.read("secret/config")

    steps = {
        "enable": (Operation.UPDATE, f"sys/mounts/{name}", {"type": "kv-v2"}),
        "tune": (Operation.UPDATE, f"sys/mounts/{name}/tune", {"passthrough_request_headers": [name]}),
        "move": (Operation.UPDATE, "sys/remount", {"from": name, "to": f"moved/{name}"}),
        "disable": (Operation.DELETE, f"sys/mounts/moved/{name}", None),
        "enable a method": (Operation.UPDATE, f"sys/auth/{name}", {"type": "userpass"}),
        "disable a method": (Operation.DELETE, f"sys/auth/{name}", None),
        "write a policy": (Operation.UPDATE, f"sys/policies/acl/{name}", LINTED),
    }
    return {title: (await work_of(change(*step))).lines for title, step in steps.items()}


@on_loop
async def test_a_change_of_one_mount_does_not_walk_the_others():
    async with started_vault() as fake:
        fake.end_work("cleanup")  # Its sweep walks all mounts, in steps.
        lines = []
        for numbers in (range(FEW), range(FEW, MANY)):
            await add_mounts(fake, numbers)
            await changes(fake, f"first{numbers.stop}")  # fills the caches
            lines.append(await changes(fake, f"second{numbers.stop}"))

        few, many = lines
        assert {title: (few[title], count) for title, count in many.items() if count > few[title] + 500} == {}


@on_loop
async def test_requests_that_walk_all_mounts_do_so_in_steps():
    requests = {
        "sys/reports/findings": (Operation.READ, None, {}),
        "sys/internal/specs/openapi": (Operation.READ, None, {}),
        "sys/policies/check": (Operation.UPDATE, LINTED, {}),
        "sys/search": (Operation.READ, None, {"query": "x"}),
        "sys/internal/ui/mounts": (Operation.READ, None, {}),
        "sys/mounts": (Operation.READ, None, {}),
        "sys/auth": (Operation.READ, None, {}),
    }
    async with started_vault() as fake:
        fake.end_work("cleanup")
        await fake.write("sys/policies/acl/p", {"policy": RULES})
        token = auth_of(await fake.write("auth/token/create", {"policies": ["p"]})).client_token
        longest = {path: [] for path in requests}
        for numbers in (range(FEW), range(FEW, MANY)):
            await add_mounts(fake, numbers)
            for path, (kind, fields, query) in requests.items():
                more = {"query": query, "token": fake.root if path in ("sys/mounts", "sys/auth") else token}
                await fake.ask(kind, path, fields, **more)  # fills the caches
                work = await work_of(fake.ask(kind, path, fields, **more))
                assert isinstance(work.result, Response), path
                longest[path].append(work.longest_step)

        assert {path: (few, many) for path, (few, many) in longest.items() if many > 1.3 * few} == {}


@pytest.mark.parametrize(
    ("path", "other"), [("team0001/a/b", "team0001/"), ("team0002", "team0002/"), ("deep", "deep/er/mount/")]
)
@on_loop
async def test_a_mount_above_or_below_a_path_is_found_among_many(path, other):
    async with started_vault() as fake:
        await add_mounts(fake, range(FEW))
        for each in ("deep-/", "deep/er/mount/", "deep0/", "deep!/"):
            await fake.mount(each, "kv")

        outcome = await fake.write(f"sys/mounts/{path}", {"type": "kv"})

        assert str(outcome) == f"path is already in use at {other}"
