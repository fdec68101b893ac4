"""The series that remain after deletions."""

from conclave.api.listener_context import render_metrics
from conclave.server.series import SeriesPruner
from tests.support.fakes import on_loop, started_vault


@on_loop
async def test_only_the_series_of_deleted_namespaces_and_mounts_go():
    async with started_vault() as fake:
        metrics = fake.pipeline.metrics
        await fake.write("sys/namespaces/kept", {})
        await fake.write("kept/sys/mounts/a.b/c", {"type": "kv"})
        await fake.write("kept/a.b/c/d", {"a": "b"})
        await fake.write("kept/auth/token/create", {"policies": ["default"]})
        metrics.token_creation.add("token", "1h", "auth/token/", "deleted-one", "service")
        metrics.token_creation.add("approle", "1h", "auth/deleted-one/", "kept", "service")
        metrics.routes.to("read", "deleted-one/").observe(1)
        metrics.routes.prune = SeriesPruner(fake.vault)

        page = await render_metrics(metrics, is_prometheus=False)

    assert [text in page for text in (b'"kept"', b"a.b-c-", b"deleted-one")] == [True, True, False]
