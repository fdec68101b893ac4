"""A program that has imported only the server. For each order on its input, it forks a node in memory.

That node replays a log, is unsealed, and serves requests: first without `Engine.libraries`, those that a worker would serve;
then all of them, after a standby's unseal and a failover. The result has the rejections, and the modules that were imported.
"""

import asyncio
import gc
import os
import pickle
import sys
import traceback

import conclave.server.main  # noqa: F401
from conclave.cluster.replica import NodeState
from conclave.core.routing.engines import ON_DEMAND
from conclave.sdk.engine import Engine, Operation, Response
from conclave.testing.vault import FakeVault, request_for


async def unsealed(log, made):
    node = FakeVault(is_lazy=True)
    node.made, node.root = made, made.root_token
    node.replica.node_state = NodeState.FOLLOWER
    node.replica.replay(log)
    await node.unseal()
    await node.vault.rules.await_engines(None)
    node.replica.lead()
    return node


async def serve(node, calls, *, is_worker):
    """Send the calls; also renew each new token, and revoke each lease."""
    if any(path.startswith(f"{ON_DEMAND}/") for _, path, _, _ in calls):  # It is mounted everywhere, even if unused.
        await node.pipeline.engines.load(ON_DEMAND)
    before, faults, left = set(sys.modules), [], list(calls)
    while left:
        operation, path, fields, more = left.pop(0)
        request = request_for(operation, path, fields, **{"token": node.root} | more)
        plan = node.pipeline.planner.route(request, node.vault.reading())[0]
        if is_worker and plan.writes and not plan.is_preparable:
            continue
        outcome = await node.start(request)
        if not isinstance(outcome, Response):
            faults.append(f"{path}: {outcome!r}")
        elif outcome.lease and outcome.lease.lease_id:
            left.append((Operation.UPDATE, "sys/leases/revoke", {"lease_id": outcome.lease.lease_id, "sync": True}, {}))
        elif outcome.auth and not path.endswith("renew-self"):
            left.append((Operation.UPDATE, "auth/token/renew-self", {}, more | {"token": outcome.auth.client_token}))
    await node.stop()
    modules = sorted(set(sys.modules) - before)
    return faults + [f"{'a worker' if is_worker else 'the leader'} imports {', '.join(modules)}"] * bool(modules)


async def faults_of(log, made, calls):
    load_libraries, Engine.load_libraries = Engine.load_libraries, lambda *_: asyncio.sleep(0)
    faults = await serve(await unsealed(log, made), calls, is_worker=True)
    Engine.load_libraries = load_libraries
    return faults + await serve(await unsealed(log, made), calls, is_worker=False)


def stay_on_loopback(event, arguments):
    address = arguments[1] if event == "socket.connect" else arguments
    if event in ("socket.connect", "socket.getaddrinfo") and address[0] != "127.0.0.1":
        raise OSError("tests stay on loopback")


def main():
    sys.addaudithook(stay_on_loopback)
    gc.freeze()
    while sys.stdin.buffer.peek():
        order = pickle.load(sys.stdin.buffer)
        if os.fork() == 0:
            try:
                faults = asyncio.run(faults_of(*order))
            except Exception:  # noqa: BLE001  # the edge of a process
                faults = [traceback.format_exc()]
            os.write(1, pickle.dumps(faults))
            os._exit(0)
        if os.wait()[1]:
            sys.exit("a node has crashed")


if __name__ == "__main__":
    main()
