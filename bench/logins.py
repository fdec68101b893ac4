"""Logins per second of each auth method, on three nodes with the provider on the same machine.

* **jwt** runs alternately on Conclave and on OpenBao, with 200 RS256 tokens of different users and keys from a JWKS address.
  A role with batch tokens shows the upper bound for any work on storage and consensus, because its logins write nothing.
* **kubernetes**, **ldap** and **radius** call their provider at each login: a small API server, slapd, a small RADIUS server.
* **oidc** is the whole flow of a browser, and **cert** uses open TLS connections. wrk can do neither, so their clients are
  Python threads, which take a part of the processors.
* **burst** is the time for 200 simultaneous ldap logins on open connections, while each call to the directory takes 100 ms.
"""

import argparse
import asyncio
import contextlib
import http.client
import json
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, Final, NamedTuple
from urllib.parse import urlencode

from bench.harness import load
from bench.harness.clusters import DEFAULT, OPENBAO, Cluster, temporary_cluster
from bench.harness.load import LoadOptions, Target
from bench.reporting import results
from bench.reporting.tables import Row, Table, compared
from tests.e2e.processes.load import Connection, Place
from tests.support.certificates import CA, issue
from tests.support.identity_provider import IdentityProvider
from tests.support.kubernetes_cluster import AUTHORITY
from tests.support.kubernetes_cluster import Cluster as Kubernetes
from tests.support.outside import outside_server
from tests.support.radius_server import radius_server
from tests.support.slapd import Slapd, relay, slapd_server

CLIENTS: Final = 64
THREADS: Final = 8
USERS: Final = 200
ROUNDS: Final = 3
DIRECTORY_DELAY_SECONDS: Final = 0.1


class Throughput(NamedTuple):
    """Logins per second, and the processor time of all nodes for each login."""

    rate: float
    cpu_microseconds: float


def _jwt(cluster: Cluster, seconds: int) -> list[Row]:
    with _provider() as provider, temporary_cluster(OPENBAO) as peer:
        role = {"role_type": "jwt", "user_claim": "sub", "bound_audiences": "app", "token_ttl": "1h"}
        for each in (cluster, peer):
            _enable(each, "jwt", {"config": {"jwks_url": f"{provider.address}/keys"}, "role/app": role})
        cluster.request("POST", "auth/jwt/role/batch", role | {"token_type": "batch"})
        tokens = [provider.token(sub=f"user-{number}") for number in range(USERS)]

        def throughput(of: Cluster, name: str) -> Throughput:
            return _by_wrk(of, [("jwt/login", {"role": name, "jwt": token}) for token in tokens], seconds)

        rounds = [
            (throughput(cluster, "app"), throughput(peer, "app"), throughput(cluster, "batch")) for _ in range(ROUNDS)
        ]
    ours, theirs, batch = (sorted(own)[ROUNDS // 2] for own in zip(*rounds, strict=True))
    return [("jwt", *compared(ours.rate, theirs.rate), ours.cpu_microseconds), _row("jwt, batch tokens", batch)]


def _row(name: str, throughput: Throughput) -> Row:
    return name, throughput.rate, None, None, throughput.cpu_microseconds


def _oidc(cluster: Cluster, seconds: int) -> Throughput:
    back = "http://localhost:8250/oidc/callback"

    def log_in(connection: http.client.HTTPConnection) -> None:
        page = _request(connection, "POST", "oidc/oidc/auth_url", {"role": "app", "redirect_uri": back})["data"][
            "auth_url"
        ]
        _request(connection, "GET", f"oidc/oidc/callback?{urlencode(provider.visit(page))}")

    with _provider() as provider:
        config = {"oidc_discovery_url": provider.address, "oidc_client_id": "app", "oidc_client_secret": "app-secret"}
        _enable(cluster, "oidc", {"config": config, "role/app": {"user_claim": "sub", "allowed_redirect_uris": back}})
        connect = partial(http.client.HTTPConnection, "127.0.0.1", cluster.leader().api_port)
        return _by_threads(cluster, connect, log_in, seconds)


def _kubernetes(cluster: Cluster, seconds: int) -> Throughput:
    kubernetes, now = Kubernetes(), int(time.time())
    with outside_server(kubernetes.respond) as server:
        config = {"kubernetes_host": server.address, "kubernetes_ca_cert": AUTHORITY, "token_reviewer_jwt": "reviewer"}
        role = {"bound_service_account_names": "*", "bound_service_account_namespaces": "*"}
        _enable(cluster, "kubernetes", {"config": config, "role/app": role})
        tokens = [kubernetes.token(account, iat=now, exp=now + 3600) for account in kubernetes.uids]
        return _by_wrk(cluster, [("kubernetes/login", {"role": "app", "jwt": token}) for token in tokens], seconds)


def _cert(_cluster: Cluster, seconds: int) -> Throughput:
    authority = issue("CN=Staff", None, CA)
    with temporary_cluster(DEFAULT, has_tls=True) as secure:
        _enable(secure, "cert", {"certs/staff": {"certificate": authority.pem}})
        context = secure.leader().context()
        context.load_cert_chain(issue("CN=web", authority).save(secure.directory / "client.pem"))
        connect = partial(http.client.HTTPSConnection, "127.0.0.1", secure.leader().api_port, context=context)
        return _by_threads(secure, connect, lambda connection: _request(connection, "POST", "cert/login"), seconds)


def _radius(cluster: Cluster, seconds: int) -> Throughput:
    with radius_server() as server:
        _enable(cluster, "radius", {"config": server.config})
        return _by_wrk(cluster, [("radius/login/alice", {"password": server.passwords["alice"]})], seconds)


def _ldap(cluster: Cluster, seconds: int) -> tuple[Throughput, Table]:
    names = [f"user-{number}" for number in range(USERS)]
    logins = [(f"ldap/login/{name}", {"password": f"{name}-0"}) for name in names]
    with slapd_server() as server:
        server.add_group("staff", *map(server.add_person, names))
        _enable(cluster, "ldap", {"config": server.login_config, "groups/staff": {"policies": "staff"}})
        throughput = _by_wrk(cluster, logins, seconds)
        burst_seconds, other_seconds = asyncio.run(_burst(cluster, server, logins))
    burst = f"{USERS} ldap logins at once, {DIRECTORY_DELAY_SECONDS * 1e3:.0f} ms per LDAP call"
    row = (burst, burst_seconds * 1e3, other_seconds * 1e3)
    return throughput, Table(("burst", "all done, ms", "slowest other request, ms"), [row])


async def _burst(cluster: Cluster, server: Slapd, logins: Sequence[tuple[str, Any]]) -> tuple[float, float]:
    """Return the seconds for simultaneous logins at a slow directory, and for the slowest read during them."""
    leader = Place("leader", cluster.leader().api_port)
    reader, *clients = (Connection() for _ in range(len(logins) + 1))
    for client in (reader, *clients):
        await client.go_to(leader)
        await client.request("GET", "sys/health")  # opens the connection

    async def timed(client: Connection, method: str, path: str, fields: Any, token: str = "") -> float:
        began = time.perf_counter()
        status, response = await client.request(method, f"auth/{path}", fields, token)
        assert status in (200, 204), response
        return time.perf_counter() - began

    async with relay(server.port, partial(asyncio.sleep, DIRECTORY_DELAY_SECONDS)) as url:
        await timed(reader, "POST", "ldap/config", {"url": url}, cluster.token)
        reads, began = [], time.perf_counter()
        burst = asyncio.gather(*(timed(client, "POST", *login) for client, login in zip(clients, logins, strict=True)))
        while not burst.done():
            reads.append(await timed(reader, "GET", "token/lookup-self", None, cluster.token))
            await asyncio.wait([burst], timeout=0.01)
        await burst
        return time.perf_counter() - began, max(reads)


def _by_wrk(cluster: Cluster, logins: Sequence[tuple[str, Any]], seconds: int) -> Throughput:
    leader = cluster.leader()
    with ThreadPoolExecutor(CLIENTS) as threads:  # The first login of a user also creates an entity.
        list(
            threads.map(
                lambda login: cluster.request("POST", f"auth/{login[0]}", login[1], node=leader, token=""), logins
            )
        )
    targets = [Target("POST", f"auth/{path}", json.dumps(fields)) for path, fields in logins]
    before = cluster.usage().cpu_seconds
    done = load.run(leader.address, targets, LoadOptions(CLIENTS, seconds), token="")
    return Throughput(done.rate, (cluster.usage().cpu_seconds - before) / done.requests * 1e6)


def _by_threads(
    cluster: Cluster,
    connect: Callable[[], http.client.HTTPConnection],
    log_in: Callable[[http.client.HTTPConnection], object],
    seconds: int,
) -> Throughput:
    before, began = cluster.usage().cpu_seconds, time.perf_counter()

    def work(_: int) -> int:
        count = 0
        with contextlib.closing(connect()) as connection:
            while time.perf_counter() < began + seconds:
                log_in(connection)
                count += 1
        return count

    with ThreadPoolExecutor(THREADS) as threads:
        count = sum(threads.map(work, range(THREADS)))
    return Throughput(count / (time.perf_counter() - began), (cluster.usage().cpu_seconds - before) / count * 1e6)


def _request(connection: http.client.HTTPConnection, method: str, path: str, fields: Any = None) -> Any:
    connection.request(method, f"/v1/auth/{path}", json.dumps(fields).encode() if fields else None)
    response = connection.getresponse()
    body = json.load(response)
    assert response.status == 200, body
    return body


def _enable(cluster: Cluster, method: str, records: dict[str, Any]) -> None:
    cluster.request("POST", f"sys/auth/{method}", {"type": method})
    for path, fields in records.items():
        cluster.request("POST", f"auth/{method}/{path}", fields)


@contextlib.contextmanager
def _provider() -> Iterator[IdentityProvider]:
    provider = IdentityProvider(int(time.time()))
    with outside_server(provider.respond) as server:
        provider.address = server.address
        yield provider


_SINGLE_FIGURES: Final = {"oidc": _oidc, "kubernetes": _kubernetes, "cert": _cert, "radius": _radius}
METHODS: Final = ("jwt", *_SINGLE_FIGURES, "ldap")


def _measure(arguments: argparse.Namespace) -> dict[str, Any]:
    rows, bursts = list[Row](), []
    with temporary_cluster(DEFAULT) as cluster:
        for method in arguments.methods:
            if method == "jwt":
                rows += _jwt(cluster, arguments.seconds)
            elif method == "ldap":
                throughput, burst = _ldap(cluster, arguments.seconds)
                rows.append(_row(method, throughput))
                bursts.append(burst)
            else:
                rows.append(_row(method, _SINGLE_FIGURES[method](cluster, arguments.seconds)))
    return {"tables": [Table(("auth method", "logins/s", "OpenBao", "ratio", "CPU, µs"), rows), *bursts]}


def main() -> None:
    """Run the benchmark."""
    parser = results.new_parser("bench.logins", __doc__)
    parser.add_argument("--methods", nargs="+", choices=METHODS, default=list(METHODS), help="auth methods (all)")
    parser.add_argument("--seconds", type=int, default=3, help="duration of each measurement (3)")
    results.run("logins", parser.parse_args(), _measure, DEFAULT.workers)


if __name__ == "__main__":
    main()
