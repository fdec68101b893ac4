"""The buttons of the cluster page: step down, seal, remove a member, download a snapshot."""

import datetime as dt
import re
from typing import override

from starlette.requests import Request as HttpRequest
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from conclave.api.downloads import send_download
from conclave.sdk.engine import Download
from conclave.sdk.errors import InvalidRequest
from conclave.ui.addresses import UNSEAL_PATH
from conclave.ui.context import PageContext
from conclave.ui.pages.cluster.overview import CLUSTER_PATH
from conclave.ui.pages.cluster.reading import MEMBERS_PATH
from conclave.ui.routing import action


@action(CLUSTER_PATH, "step-down")
async def step_down(ctx: PageContext) -> Response:
    # The form names the leader that the page has shown. If another node leads by now, that node does not step down.
    leader = ctx.form.get("node", "")
    await ctx.api.using(namespace="").write("sys/step-down", {"leader": leader})
    return ctx.redirect(
        ctx.url(CLUSTER_PATH), f"Node {leader} has stepped down." if leader else "The leader has stepped down."
    )


@action(CLUSTER_PATH, "seal")
async def seal(ctx: PageContext) -> Response:
    api = ctx.api.using(namespace="")
    shown = ctx.form.get("node", "")
    if shown:  # Behind a load balancer, this request may reach another node than the one that the page has shown.
        reached = (await api.read(MEMBERS_PATH))["node_id"]
        if reached != shown:
            raise InvalidRequest(f"this request has reached node {reached}; to seal node {shown}, open its own address")
    await api.write("sys/seal")
    return ctx.redirect(ctx.url(UNSEAL_PATH, next=ctx.url(CLUSTER_PATH)))


@action(CLUSTER_PATH, "remove")
async def remove_member(ctx: PageContext) -> Response:
    node_id = ctx.form.get("node", "")
    await ctx.api.using(namespace="").write("sys/storage/raft/remove-peer", {"server_id": node_id})
    return ctx.redirect(ctx.url(CLUSTER_PATH), f"Node {node_id} is no longer a member.")


@action(CLUSTER_PATH, "snapshot")
async def download_snapshot(ctx: PageContext) -> Response:
    api = ctx.api.using(namespace="")
    cluster_name = (await api.read("sys/seal-status")).get("cluster_name", "")
    name_prefix = re.sub(r"[^A-Za-z0-9]+", "-", cluster_name)[:64].strip("-") or "conclave"
    download = (await api.call("GET", "sys/storage/raft/snapshot")).download
    assert download is not None, "this path responds with a file"
    return SnapshotResponse(download, f"{name_prefix}-{dt.datetime.now(dt.UTC):%Y%m%dT%H%M%SZ}.snap")


class SnapshotResponse(Response):
    """A streamed snapshot file. Its name must need no quoting."""

    def __init__(self, download: Download, file_name: str) -> None:
        disposition = f'attachment; filename="{file_name}"'
        # Browsers may change the file name to suit a more specific type.
        super().__init__(media_type="application/octet-stream", headers={"content-disposition": disposition})
        del self.headers["content-length"]  # Starlette has set it to 0, because this response has no `content`.
        self._download = download

    @override
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        await send_download(self._download, self.raw_headers, HttpRequest(scope, receive), send)
