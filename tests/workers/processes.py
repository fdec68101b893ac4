"""A real node with workers, and connections that are known to belong to one of its processes."""

import contextlib
import http.client
import json
import os
from pathlib import Path

from tests.support.harness import wait_until


def children(pid, name="conclave-worker"):
    """Return the ids of a process's living children with this name."""
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            head, _, rest = stat.read_text().rpartition(") ")
            state, parent = rest.split()[:2]
            if int(parent) == pid and state != "Z" and head.endswith(f"({name}"):
                found.append(int(stat.parent.name))
    return sorted(found)


def open_files(pid):
    """Return the targets of a process's descriptors, by their links."""
    found = {}
    for link in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(OSError):
            found[link] = str(link.readlink())
    return found


class Line:
    """A connection that stays open."""

    def __init__(self, node, token):
        self.token = token
        self.connection = http.client.HTTPConnection("127.0.0.1", node.api_port, timeout=30)
        self.connection.connect()
        self.connection.auto_open = False
        self.ask("GET", "sys/seal-status")
        self._node = node
        self.pid = self.holder()

    def holder(self):
        """Return the id of the process that has the connection now."""
        node = self._node
        ports = (f":{node.api_port:04X}", f":{self.connection.sock.getsockname()[1]:04X}")
        socket = wait_until(lambda: _socket_between(*ports), "the connection is listed")
        holders = [pid for pid in children(node.process.pid) if socket in open_files(pid).values()]
        return holders[0] if holders else node.process.pid

    def send(self, method, path, body=None, token=None, headers=()):
        data = body if body is None or isinstance(body, bytes) else json.dumps(body)
        token = self.token if token is None else token
        self.connection.request(method, f"/v1/{path}", data, {"X-Vault-Token": token, **dict(headers)})

    def receive(self):
        response = self.connection.getresponse()
        text, self.headers = response.read(), response.headers
        return response.status, json.loads(text) if text.startswith(b"{") else text

    def ask(self, *arguments, **named):
        self.send(*arguments, **named)
        return self.receive()

    def ok(self, *arguments, **named):
        status, response = self.ask(*arguments, **named)
        assert status in (200, 204), response
        return response


def _socket_between(local, remote):
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    return next(
        (f"socket:[{r[9]}]" for r in rows if r[1].endswith(local) and r[2].endswith(remote) and r[9] != "0"), ""
    )


@contextlib.contextmanager
def lines_to(node, token, count):
    """Yield a connection to each of `count` processes of a node; that of the main process, if it has one, comes first."""
    with contextlib.ExitStack() as stack:
        by_pid = {}

        def has_all():
            line = Line(node, token)
            stack.callback(line.connection.close)
            if by_pid.setdefault(line.pid, line) is not line:
                surplus.callback(line.connection.close)  # Until then, it makes its process leave clients to others.
            return len(by_pid) == count

        with contextlib.ExitStack() as surplus:
            wait_until(has_all, "every process has a connection")
        yield sorted(by_pid.values(), key=lambda line: line.pid != node.process.pid)


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


def revoke_in_rounds(lines, rounds):
    """Create a token, let every process cache it, revoke it through one, and try it at once in all."""
    for number in range(rounds):
        token = lines[number % len(lines)].ok("POST", "auth/token/create", {"policies": ["default"], "ttl": "1h"})
        token = token["auth"]["client_token"]
        assert _statuses(lines, token) == {200}, f"round {number}"
        lines[number // len(lines) % len(lines)].ok("POST", "auth/token/revoke", {"token": token})
        assert _statuses(lines, token) == {403}, f"round {number}"


def _statuses(lines, token):
    for line in lines:
        line.send("GET", "auth/token/lookup-self", token=token)
    return {line.receive()[0] for line in lines}


ROUNDS = int(os.environ.get("REVOCATION_ROUNDS", "200"))
