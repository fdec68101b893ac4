"""The work of `Visibility` for paths that a client types."""

import pytest

from conclave.core.policy.acl import Acl
from conclave.core.policy.rules import ROOT_POLICY
from conclave.core.search.visibility import FOLDERS_MAX, Visibility
from conclave.core.slices import Slices
from conclave.sdk.engine import Operation
from conclave.sdk.search import Detail, Disclosure
from conclave.storage.barrier.tree import DEPTH_MAX
from tests.support.fakes import data_of, on_loop, started_vault
from tests.support.subscriptions import new_token, put, rule


def test_a_path_deeper_than_any_secret_is_not_followed():
    def hides(depth):
        listing = Disclosure(Operation.LIST, "", max(Detail))
        return Visibility(Acl.compile([ROOT_POLICY]), "kv/", [listing], "a/" * depth).hides("a/" * depth)

    assert not hides(DEPTH_MAX)
    assert hides(FOLDERS_MAX + 1)


@pytest.mark.parametrize(
    ("route", "is_typed"), [("sys/search", True), ("sys/search", False), ("sys/reports/findings", False)]
)
@pytest.mark.parametrize("name", ["a/", "+/"])
@on_loop
async def test_each_folder_of_a_deep_path_is_judged_in_a_step_of_its_own(route, is_typed, name, monkeypatch):
    deep, steps = "a/" * 40, [0]
    known_folder, run = Visibility._known_folder, Slices.run

    def counted(*arguments, **named):
        steps[-1] += 1
        return known_folder(*arguments, **named)

    def run_counted(slices, work):
        return run(slices, (steps.append(0) for _ in work))

    async with started_vault() as fake:
        await put(fake, deep + "x")
        token = await new_token(fake, rule("secret/*") + rule(f"secret/metadata/{name * 40}*"))
        monkeypatch.setattr(Visibility, "_known_folder", counted)
        monkeypatch.setattr(Slices, "run", run_counted)
        query = {"query": "x", "path": "secret/" + deep * is_typed} if route == "sys/search" else {}

        data_of(await fake.read(route, query=query, token=token))

    assert sum(steps) >= 40
    assert max(steps) <= 5
