"""Key/value mounts on any server, and commands whose requests a test can interrupt."""

import io
import itertools
import json
import threading
from contextlib import contextmanager
from typing import NamedTuple
from urllib.parse import urlsplit

import pytest

from conclave.api.protocol import envelope, translate
from conclave.cli.main import main
from conclave.client.api import Client
from conclave.client.connection import Reply
from conclave.client.errors import Rejected, ServerError
from conclave.client.settings import Settings
from conclave.sdk.errors import RequestError
from conclave.sdk.testing import Server
from tests.support.harness import wait_until

_NAMES = (f"n{number}" for number in itertools.count())


class Run(NamedTuple):
    code: int
    out: str
    err: str


class _Terminal(io.StringIO):
    def isatty(self):
        return True


@contextmanager
def served_in_memory():
    """Yield the settings of a node in memory, which gets the requests of every `Client`."""
    lock = threading.Lock()

    def send(_client, sent):
        url, namespace = urlsplit(sent.url), sent.headers.get("X-Vault-Namespace", "")
        headers = translate.RequestHeaders(sent.headers["X-Vault-Token"], namespace.encode())
        target = (sent.method.encode(), url.path.encode(), url.query.encode())
        request = translate.request_of(*target, headers, request_id="id", remote=("127.0.0.1", 0))
        try:
            translate.take_body(request, sent.body or b"")
            with lock:
                if sent.method == "DELETE":  # Deletions differ in their times.
                    server.advance(0.001)
                response = envelope.respond(request, server._respond(request))
        except RequestError as error:
            response = envelope.rejection(error)
        return Reply(response.status, body=response.body)

    with Server() as server, pytest.MonkeyPatch.context() as patch:
        patch.setattr(Client, "_send", send)
        yield Settings(token=server.token)


class Trees:
    """A server with the versioned mounts `two` and `other`, and the unversioned `one`. Paths are as users write them."""

    def __init__(self, settings, product):
        self.client, self.product = Client(settings), product
        for mount, version in (("one", "1"), ("two", "2"), ("other", "2")):
            self.mount(mount, version)

    def mount(self, name, version="2"):
        def serves():
            try:
                return version == "1" or self.client.read(f"{name}/config")
            except Rejected:
                return False

        self.client.write(f"sys/mounts/{name}", {"type": "kv", "options": {"version": version}})
        wait_until(serves, "the mount serves")

    def new(self, *mounts):
        """Return an unused path in each mount."""
        return [f"{mount}/{next(_NAMES)}" for mount in mounts]

    def api(self, family, path):
        return path if path.startswith("one/") else path.replace("/", f"/{family}/", 1)

    def write(self, family, path, **fields):
        self.client.write(self.api(family, path), fields)

    def put(self, path, *versions):
        for data in versions:
            self.client.write(self.api("data", path), data if path.startswith("one/") else {"data": data})

    def get(self, path, version=0):
        found = self.client.read(self.api("data", path), {"version": str(version)} if version else None)
        return found and (found.data if path.startswith("one/") else found.data["data"])

    def history(self, path):
        """Return the settings of a secret, and each version's data and whether it is deleted; None if there is none."""
        found = self.client.read(self.api("metadata", path))
        if found is None or path.startswith("one/"):
            return found and ({}, {1: (found.data, False)})
        names = ("max_versions", "cas_required", "delete_version_after", "custom_metadata", "owner")
        settings = {name: found.data[name] for name in names if found.data.get(name) not in (None, 0, {}, "0s")}
        versions = {}
        for number, about in (found.data["versions"] or {}).items():
            data = self.get(path, number)
            if is_deleted := data is None and not about["destroyed"]:
                self.write("undelete", path, versions=[int(number)])
                data = self.get(path, number)
                self.write("delete", path, versions=[int(number)])
            versions[int(number)] = (data, is_deleted)
        return settings, dict(sorted(versions.items()))

    def values(self, *paths):
        """Return all data that can be read or undeleted."""
        return [data for each in filter(None, map(self.history, paths)) for data, _ in each[1].values() if data]

    def token(self, capabilities_by_path, more_rules=""):
        name = next(_NAMES)
        rules = [
            f'path "{path}" {{ capabilities = {json.dumps(each.split())} }}'
            for path, each in capabilities_by_path.items()
        ]
        self.client.write(f"sys/policies/acl/{name}", {"policy": "\n".join([*rules, more_rules])})
        return self.client.write("auth/token/create", {"policies": [name]}).auth["client_token"]

    def run(self, *words, token="", answer=None, before=lambda _method, _path: None):
        """Run a kv command; with an `answer`, at a terminal. `before` precedes each request."""
        out, err, request = io.StringIO(), io.StringIO(), Client.request

        def watched(client, method, path, **more):
            if client is not self.client:
                before(method, path)
            return request(client, method, path, **more)

        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("BAO_ADDR", self.client.settings.address)
            patch.setenv("BAO_TOKEN", token or self.client.settings.token)
            patch.setenv("BAO_NAMESPACE", self.client.settings.namespace)
            patch.setattr(Client, "request", watched)
            patch.setattr("sys.stdin", io.StringIO("y\n") if answer is None else _Terminal(answer))
            patch.setattr("sys.stdout", out)
            patch.setattr("sys.stderr", err)
            return Run(main(["kv", *words]), out.getvalue(), err.getvalue())


class Kill:
    """Lets some writes pass, and then no request at all, as if the process were killed."""

    def __init__(self, writes):
        self._left = writes

    @property
    def has_happened(self):
        return self._left < 0

    def __call__(self, method, _path):
        self._left -= method != "GET"
        if self.has_happened:
            raise ServerError("killed")


class Meanwhile:
    """Runs a function once, before the request with this number, or the first one with this method."""

    def __init__(self, moment, function):
        self._moment, self._function, self._numbers = moment, function, itertools.count()
        self.method = ""

    def __call__(self, method, _path):
        if self._moment in (next(self._numbers), method) and not self.method:
            self.method = method
            self._function()
