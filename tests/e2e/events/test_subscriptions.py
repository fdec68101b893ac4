"""Subscriptions to a real node with TLS and workers: both command lines, and hundreds of subscribers."""

import json
import resource
import signal
import socket
import subprocess
from contextlib import ExitStack, contextmanager

import pytest

from conclave.client.events import FrameReader
from tests.support.harness import Authority, conclave, environment, started, wait_until
from tests.support.subscriptions import ROUTE, rule

pytestmark = pytest.mark.suite("events")


@pytest.fixture
def cluster(tmp_path):
    program = ["sh", "-c", 'ulimit -Sn 256 && exec "$@"', "-", *conclave()]
    with started(tmp_path, "a", program=program, tls=Authority(tmp_path), workers=2) as cluster:
        yield cluster


def subscribers(cluster):
    gauges = cluster.nodes[0].request("GET", "sys/metrics", token=cluster.token)[1]["Gauges"]
    return next(each["Value"] for each in gauges if each["Name"].endswith("events.subscribers"))


@contextmanager
def following(cluster, program, token):
    node = cluster.nodes[0]
    address = f"https://127.0.0.1:{node.api_port}"
    variables = environment(cluster.directory, VAULT_ADDR=address, VAULT_TOKEN=token, VAULT_CACERT=str(node.tls.file))
    command = [*program, "events", "subscribe", "-filter=data_path != secret/data/other", "kv*"]
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            wait_until(lambda: subscribers(cluster) == 1, "the command has subscribed")
            yield process
        finally:
            process.kill()


def next_name(process):
    return json.loads(process.stdout.readline())["data"]["event"]["metadata"]["path"].removeprefix("secret/data/")


@pytest.mark.parametrize("program", [["vault"], conclave()], ids=["vault", "conclave"])
def test_a_command_prints_permitted_events_until_its_token_is_revoked(cluster, program):
    (node,) = cluster.nodes
    policy = ROUTE + rule("secret/data/*") + rule("secret/data/hidden", capabilities=["deny"])
    node.request("PUT", "sys/policies/acl/reader", {"policy": policy}, cluster.token)
    token = node.request("POST", "auth/token/create", {"policies": ["reader"]}, cluster.token)[1]["auth"][
        "client_token"
    ]

    with following(cluster, program, token) as process:
        for name in ("a", "hidden", "other", "b"):
            cluster.write(node, name, k="v")
        names = [next_name(process), next_name(process)]
        node.request("POST", "auth/token/revoke", {"token": token}, cluster.token)

        assert names == ["a", "b"]
        assert process.wait(20) != 0
        assert "permission denied" in process.stderr.read()


def test_the_command_misses_nothing_across_a_restart(cluster):
    (node,) = cluster.nodes
    with following(cluster, conclave(), cluster.token) as process:
        cluster.write(node, "a", k="v")
        assert next_name(process) == "a"

        assert node.end(signal.SIGTERM) == 0
        node.start()
        cluster.unseal(node)
        cluster.write(node, "b", k="v")

        assert next_name(process) == "b"


def test_hundreds_of_subscribers_in_all_processes_get_an_event(cluster):
    (node,) = cluster.nodes
    count, context = min(700, resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 100), node.context()
    headers = f"X-Vault-Token: {cluster.token}\r\nAccept: text/event-stream"
    request = f"GET /v1/sys/events/subscribe/kv* HTTP/1.0\r\n{headers}\r\n\r\n"
    with ExitStack() as stack:
        streams = []
        for _ in range(count):
            plain = socket.create_connection(("127.0.0.1", node.api_port), timeout=20)
            streams.append(stack.enter_context(context.wrap_socket(plain, server_hostname="127.0.0.1")))
            streams[-1].sendall(request.encode())
        wait_until(lambda: subscribers(cluster) == count, "all have subscribed")

        cluster.write(node, "a", k="v")

        assert len({first_event(stream) for stream in streams}) == 1
    wait_until(lambda: subscribers(cluster) == 0, "all have left")
    assert "Traceback" not in node.log.read_text()


def first_event(stream):
    reader = FrameReader()
    while piece := stream.recv(4096):
        for frame in reader.feed(piece):
            if frame.data:
                return frame
    raise AssertionError("the stream has ended")
