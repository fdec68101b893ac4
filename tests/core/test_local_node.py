"""How routes and jobs read the state without the node's keys."""

import asyncio

import pytest

from conclave.cluster.replica import NodeState
from conclave.core.levels import Level
from conclave.core.state.view import AREA_CLUSTER
from conclave.sdk.errors import Sealed, Unavailable
from tests.support.fakes import on_loop, started_vault
from tests.support.source import ROOT


@on_loop
async def test_a_proposal_is_read_only_within_a_transaction_that_sees_it():
    async with started_vault() as fake:
        node, scope = fake.vault, fake.vault.scope(Level.JOBS)
        view = node.writing(scope)
        view.area(AREA_CLUSTER).put("a", b"1")

        node.propose(scope, view, lambda _: None)

        assert node.reading(node.store.writing()).area(AREA_CLUSTER).get("a") == b"1"
        assert node.reading().area(AREA_CLUSTER).get("a") is None
        assert node.reading_if_unsealed().area(AREA_CLUSTER).get("a") is None


@on_loop
async def test_a_sealed_node_has_no_view():
    async with started_vault() as fake:
        fake.vault.seal()

        assert fake.vault.reading_if_unsealed() is None
        with pytest.raises(Sealed):
            fake.vault.reading()


@on_loop
async def test_between_a_removal_and_its_seal_only_callbacks_get_a_view():
    async with started_vault() as fake:
        fake.replica.node_state = NodeState.REMOVED

        assert fake.vault.reading_if_unsealed() is not None
        with pytest.raises(Unavailable, match="removed"):
            fake.vault.reading()


@on_loop
async def test_the_job_for_contributors_works():
    guide, names = (ROOT / "CONTRIBUTING.md").read_text().partition("## A background job")[2], {}
    exec(guide.partition("```python\n")[2].partition("```")[0], names)

    async with started_vault() as fake:
        scope = fake.vault.scope(Level.JOBS)
        scope.spawn(names["beat"](fake.vault, scope))
        await asyncio.sleep(61)

        assert fake.vault.reading().area(AREA_CLUSTER).get("heartbeat")
