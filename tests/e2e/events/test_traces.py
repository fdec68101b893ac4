"""Traces of real nodes, as a collector receives them."""

import contextlib
import http.client
import ipaddress
import json
import os
import signal
import ssl
import sys

import pytest
from cryptography import x509

from tests.support.certificates import issue
from tests.support.collector import collecting
from tests.support.harness import Cluster, Node, wait_until
from tests.support.radius_server import radius_server
from tests.support.servers import PostgresServer, free_port
from tests.support.slapd import ADMIN, PEOPLE, slapd_server
from tests.workers.processes import lines_to

pytestmark = pytest.mark.suite("events")
MARKER = "zebra7marker"
PARENT = "00f067aa0ba902b7"
QUICK = {"OTEL_BSP_SCHEDULE_DELAY": "20"}


def configure(node, text, **variables):
    node.configure(more_config=text + "\n")
    node.more_environment = {**QUICK, **variables}


@pytest.fixture(scope="module")
def collector():
    with collecting() as running:
        yield running


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, collector):
    """Node a leads. It has workers, like b; c has no traces, like a node of an older release."""
    cluster = Cluster(tmp_path_factory.mktemp("traces"))
    block = f'traces {{\n endpoint = "{collector.url}"\n headers = {{ "X-Key" = "key-{MARKER}" }}\n}}'
    for node in cluster.nodes[:2]:
        configure(node, f'{block}\nworkers = 2\nlog_level = "debug"\nlog_format = "json"')
    try:
        cluster.start()
        audit = {"type": "file", "options": {"file_path": str(cluster.directory / "audit.log")}}
        assert send(cluster, "PUT", "sys/audit/file", audit)[0] == 204
        with lines_to(cluster.nodes[0], "", 2), lines_to(cluster.nodes[1], "", 2):  # An idle node uses no worker.
            yield cluster
    finally:
        cluster.stop()


def send(cluster, method, path, body=None, *, node=0, **headers):
    """Send a request in a new trace; return status, response and the trace's id."""
    trace_id = os.urandom(16).hex()
    headers = {"X-Vault-Token": cluster.token, "traceparent": f"00-{trace_id}-{PARENT}-01", **headers}
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", cluster.nodes[node].api_port, timeout=20)) as peer:
        peer.request(method, f"/v1/{path}", None if body is None else json.dumps(body), headers)
        response = peer.getresponse()
        return response.status, json.loads(response.read() or "null"), trace_id


def whole(collector, trace_id, *names):
    """Wait until a trace has these spans, and each span's parent."""

    def found():
        spans = collector.trace(trace_id)
        has_parents = {span.parent_id for span in spans} <= {PARENT, *(span.span_id for span in spans)}
        return has_parents and set(names) <= {span.name for span in spans} and spans

    return wait_until(found, f"the trace has {names}")


def of_request(collector, response):
    def found():
        return [
            span for span in collector.spans if span.attributes.get("conclave.request.id") == response["request_id"]
        ]

    return wait_until(found, "the request has spans")


def ancestors(spans, name):
    by_id, span = {span.span_id: span for span in spans}, next(span for span in spans if span.name == name)
    while span := by_id.get(span.parent_id):
        yield span.name, span.attributes["service.instance.id"]


def test_a_forwarded_write_is_one_trace_with_one_request_id(cluster, collector):
    _, response, trace_id = send(cluster, "PUT", "secret/data/app", {"data": {"a": "b"}}, node=1)

    spans = whole(collector, trace_id, "forward", "policy", "engine", "commit")

    name, request_id = "update kv data/{path...}", response["request_id"]
    assert list(ancestors(spans, "commit"))[:3] == [(name, "a"), ("forward", "b"), (name, "b")]
    assert {span.attributes["conclave.request.id"] for span in spans} == {request_id}
    assert (cluster.directory / "audit.log").read_text().count(request_id) == 2
    for node in cluster.nodes[:2]:
        lines = wait_until(lambda: [x for x in node.log.read_text().splitlines() if request_id in x], "it is logged")  # noqa: B023
        assert {json.loads(line)["trace_id"] for line in lines} == {trace_id}


@pytest.mark.parametrize(("method", "names"), [("PUT", ("policy", "engine", "commit")), ("GET", ("policy", "engine"))])
def test_every_process_of_a_node_traces(cluster, collector, method, names):
    processes = set()

    def both():
        trace_id = send(cluster, method, "secret/data/app", {"data": {"a": "b"}} if method == "PUT" else None)[2]
        spans = whole(collector, trace_id, *names)
        processes.update(span.attributes["process.pid"] for span in spans if span.name == "engine")
        return len(processes) == 2

    wait_until(both, "the worker and the main process have served")


def test_the_leader_begins_the_trace_of_a_write_that_a_standby_without_traces_forwards(cluster, collector):
    status, response, _ = send(cluster, "PUT", "identity/entity", {"name": "forwarded"}, node=2)

    assert status == 200
    assert {span.attributes["service.instance.id"] for span in of_request(collector, response)} == {"a"}


def test_a_malformed_header_begins_a_new_trace(cluster, collector):
    status, response, _ = send(cluster, "PUT", "secret/data/app", {"data": {}}, traceparent=MARKER * 1000)

    assert status == 200
    assert of_request(collector, response)


def test_no_process_records_a_trace_that_the_client_does_not_sample(cluster, collector):
    unsampled = os.urandom(16).hex()
    for _ in range(4):
        send(cluster, "PUT", "secret/data/app", {"data": {}}, node=1, traceparent=f"00-{unsampled}-{PARENT}-00")
    for _ in range(4):
        whole(collector, send(cluster, "PUT", "secret/data/app", {"data": {}}, node=1)[2], "commit")

    assert collector.trace(unsampled) == []


def test_each_request_of_a_connection_has_its_own_trace(cluster, collector):
    with lines_to(cluster.nodes[0], cluster.token, 2) as lines:
        for line in lines * 2:
            trace_id = os.urandom(16).hex()
            response = line.ok("GET", "auth/token/lookup-self", headers={"traceparent": f"00-{trace_id}-{PARENT}-01"})

            spans = whole(collector, trace_id, "engine")

            assert {span.attributes["conclave.request.id"] for span in spans} == {response["request_id"]}


def test_the_span_of_a_subscription_ends_when_its_stream_begins(cluster, collector):
    with lines_to(cluster.nodes[1], cluster.token, 2) as lines:
        for line in lines:
            trace_id = os.urandom(16).hex()
            headers = {"Accept": "text/event-stream", "traceparent": f"00-{trace_id}-{PARENT}-01"}
            line.send("GET", f"sys/events/subscribe/{MARKER}", headers=headers)

            with line.connection.getresponse() as response:
                assert response.status == 200
                assert whole(collector, trace_id, "policy", "engine")


def test_a_denial_is_named_but_is_no_failure(cluster, collector):
    status, _, trace_id = send(cluster, "GET", "secret/data/app", **{"X-Vault-Token": f"hvs.{MARKER}"})

    spans = whole(collector, trace_id, "policy")

    assert status == 403
    assert {span.attributes.get("error.type") for span in spans} == {"PermissionDenied"}
    assert not any(span.has_failed for span in spans)


def called(cluster, collector, name, *request):
    """Return the span of a request's call to an external system."""
    spans = whole(collector, send(cluster, *request)[2], name)
    assert next(ancestors(spans, name))[0] == "engine"
    return next(span for span in spans if span.name == name)


def test_calls_to_a_database_have_spans(cluster, collector):
    server = PostgresServer()
    try:
        config = {"plugin_name": "postgresql-database-plugin", "connection_url": server.url(), "allowed_roles": "*"}
        config |= dict(zip(("username", "password"), server.ADMIN, strict=True))
        send(cluster, "PUT", f"sys/mounts/db-{MARKER}", {"type": "database"})
        verified = called(cluster, collector, "external database verify", "PUT", f"db-{MARKER}/config/{MARKER}", config)
        send(cluster, "PUT", f"db-{MARKER}/roles/{MARKER}", {"db_name": MARKER, "creation_statements": MARKER})
        created = called(cluster, collector, "external database create", "GET", f"db-{MARKER}/creds/{MARKER}")
    finally:
        server.remove()

    assert (verified.has_failed, created.has_failed) == (False, True)


def test_calls_to_a_directory_have_spans(cluster, collector):
    with slapd_server() as server:
        send(cluster, "PUT", "sys/auth/ldap", {"type": "ldap"})
        send(cluster, "PUT", "auth/ldap/config", server.login_config)
        send(cluster, "PUT", "sys/mounts/ldap", {"type": "ldap"})
        send(
            cluster,
            "PUT",
            "ldap/config",
            {"url": server.url, "binddn": ADMIN[0], "bindpass": ADMIN[1], "userdn": PEOPLE},
        )
        role = {"username": MARKER, "rotation_period": "1h"}

        assert called(
            cluster, collector, "external ldap session", "PUT", f"auth/ldap/login/{MARKER}", {"password": MARKER}
        )
        assert called(cluster, collector, "external ldap session", "PUT", f"ldap/static-role/{MARKER}", role)


def test_calls_to_radius_have_spans(cluster, collector):
    with radius_server() as server:
        send(cluster, "PUT", "sys/auth/radius", {"type": "radius"})
        send(cluster, "PUT", "auth/radius/config", server.config)
        login = ("PUT", f"auth/radius/login/{MARKER}", {"password": MARKER})

        assert not called(cluster, collector, "external radius authenticate", *login).has_failed


def test_http_calls_have_spans_with_their_status(cluster, collector):
    send(cluster, "PUT", "sys/auth/jwt", {"type": "jwt"})
    config = {"oidc_discovery_url": f"{cluster.nodes[2].address}/v1/{MARKER}"}

    span = called(cluster, collector, "external http GET", "PUT", "auth/jwt/config", config)

    assert span.attributes["http.response.status_code"] == 403


def test_no_text_of_a_client_is_exported(cluster, collector):
    """It also searches the spans of the tests above, whose names, statements and errors have the marker."""
    token = {"id": f"token-{MARKER}", "display_name": MARKER, "meta": {MARKER: MARKER}}
    requests = [
        ("PUT", f"sys/namespaces/{MARKER}", {}),
        ("PUT", f"{MARKER}/sys/mounts/{MARKER}", {"type": "kv"}),
        ("PUT", f"{MARKER}/{MARKER}/{MARKER}", {MARKER: MARKER}),
        ("GET", f"{MARKER}/{MARKER}/{MARKER}?{MARKER}={MARKER}"),
        ("LIST", f"secret/metadata/{MARKER}"),
        ("GET", f"secret/{MARKER}"),
        ("GET", f"missing-{MARKER}/x"),
        ("PUT", "sys/mounts/other", {"type": MARKER}),
        ("PUT", f"sys/policies/acl/{MARKER}", {"policy": MARKER}),
        ("PUT", "auth/token/create", token),
        ("PUT", "sys/unseal", {"key": MARKER}),
    ]
    headers = {"tracestate": f"a={MARKER}", "baggage": f"a={MARKER}", "User-Agent": MARKER}
    for node in (0, 1, 1):
        for trace_id in [send(cluster, *request, node=node, **headers)[2] for request in requests]:
            whole(collector, trace_id)

    exported = b"".join(collector.bodies).decode("latin-1")

    assert [text for text in (MARKER, cluster.token, cluster.key, "127.0.0.1", "secret/") if text in exported] == []


def test_headers_reach_only_the_collector(cluster, collector):
    shown = send(cluster, "GET", "sys/config/state/sanitized")[1]

    assert {(path, headers["x-key"]) for path, headers in collector.heads} == {("/v1/traces", f"key-{MARKER}")}
    assert shown["data"]["traces"]["headers"] == ["x-key"]
    assert f"key-{MARKER}" not in json.dumps(shown) + cluster.nodes[0].log.read_text()


def test_a_node_without_traces_imports_nothing_of_them(tmp_path, collector):
    node = Node(tmp_path, "a", program=[sys.executable, "-X", "importtime", "-m", "conclave"])
    configure(node, "", OTEL_EXPORTER_OTLP_ENDPOINT=collector.url)
    with running(node):
        imports = node.log.read_text()

    assert "conclave.core.node.vault" in imports
    assert [name for name in ("opentelemetry", "telemetry.traces", ".tracing") if name in imports] == []


@contextlib.contextmanager
def running(node):
    try:
        node.start()
        yield
    finally:
        node.end()


def test_a_seal_is_traced_over_mutual_tls_until_the_stop(tmp_path):
    authority = issue("CN=ca", None, x509.BasicConstraints(ca=True, path_length=None))
    address = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    holder, files = issue("CN=both", authority, address), {}
    for name, text in {"ca": authority.pem, "cert": holder.pem, "key": holder.key_pem}.items():
        files[name] = tmp_path / f"{name}.pem"
        files[name].write_text(text)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=files["ca"])
    tls.load_cert_chain(files["cert"], files["key"])
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.verify_flags &= ~ssl.VERIFY_X509_STRICT  # like a collector in Go
    node, keys = Node(tmp_path, "a"), "".join(f'tls_{name}_file = "{file}"\n' for name, file in files.items())
    seal = f'seal "static" {{\n current_key_id = "k"\n current_key = "{"ab" * 32}"\n}}'
    with collecting(tls) as collector:
        variables = {"OTEL_EXPORTER_OTLP_ENDPOINT": collector.url, "OTEL_SERVICE_NAME": "vault"}
        configure(node, f"traces {{\n{keys}}}\n{seal}", OTEL_BSP_SCHEDULE_DELAY="600000", **variables)
        with running(node):
            assert node.request("PUT", "sys/init", {"recovery_shares": 1, "recovery_threshold": 1})[0] == 200
            assert node.end(signal.SIGTERM) == 0

    assert ("external seal encrypt", "vault") in {
        (span.name, span.attributes["service.name"]) for span in collector.spans
    }


def test_a_hanging_collector_delays_neither_requests_nor_the_stop(tmp_path):
    node = Node(tmp_path, "a")
    with collecting() as collector:
        collector.is_responding.clear()
        configure(node, f'traces {{ endpoint = "{collector.url}" }}\nworkers = 2', OTEL_EXPORTER_OTLP_TIMEOUT="600")
        with running(node), lines_to(node, "", 2):
            wait_until(lambda: len(collector.heads) == 2, "the exports of both processes hang")

            assert {node.health() for _ in range(100)} == {501}
            assert node.end(signal.SIGTERM) == 0

    assert "did not stop" not in node.log.read_text()


def test_a_dead_collector_is_logged_once(tmp_path):
    node = Node(tmp_path, "a")
    configure(node, f'traces {{ endpoint = "http://127.0.0.1:{free_port()}" }}', OTEL_EXPORTER_OTLP_TIMEOUT="1.5")
    with running(node):
        wait_until(lambda: "cannot export traces" in node.log.read_text(), "the failure is logged")
        assert {node.health() for _ in range(100)} == {501}
        assert node.end(signal.SIGTERM) == 0

    assert node.log.read_text().count("Connection refused") == 1


def test_a_missing_extra_is_named(tmp_path, collector):
    (tmp_path / "opentelemetry.py").write_text("raise ImportError('not installed')")
    node = Node(tmp_path, "a")
    configure(node, f'traces {{ endpoint = "{collector.url}" }}', PYTHONPATH=str(tmp_path))

    with pytest.raises(AssertionError, match=r"Error starting the server: .* the extra 'traces'"):
        node.start()
