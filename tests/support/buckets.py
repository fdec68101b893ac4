"""S3 buckets on loopback, in moto or a real SeaweedFS, each behind a front that injects faults.

Tests take the fixture `bucket`, and need the marker `servers`. With `S3_SERVER=seaweedfs`, the same tests use SeaweedFS.
"""

import contextlib
import http.client
import json
import os
import secrets
import signal
import threading
from functools import partial
from http.server import BaseHTTPRequestHandler
from pathlib import Path

import botocore.config
import botocore.exceptions
import botocore.session

from tests.support.harness import WAIT_SECONDS_MAX, free_ports, wait_until
from tests.support.programs import program
from tests.support.providers.aws_front import Front
from tests.support.providers.moto import moto_server
from tests.support.servers import Server

ACCESS_KEY, SECRET_KEY, REGION = "bucket-access-key", "bucket-secret-key", "us-east-1"
GOOGLE_KEY = "GOOG" + "0" * 20
_OWN_HEADERS = {"connection", "date", "server", "transfer-encoding"}


class Bucket(Front):
    """An empty bucket; a context manager. The actions of its rules are PUT, POST, GET, HEAD, LIST and DELETE.

    The methods that read and change objects bypass the rules.

    Attributes:
        calls: the `Action`, `method`, `path`, `headers` and `body` of each request.
        ignores_conditions: whether `If-None-Match` has no effect, as with Garage and rclone.
        deviations: functions of `bucket_deviations.py`. They stay after `mend`.
    """

    def __init__(self, server):
        self.name, self.ignores_conditions = f"backups-{secrets.token_hex(4)}", False
        self._s3, self._late, self.deviations = server, [], []
        self._call("create_bucket")
        self.put("first", b"object")  # SeaweedFS creates a bucket's volumes now, which can outlast a node's time limit.
        self.delete("first")
        super().__init__(handler=_Handler)

    def config(self, prefix: str = "vault", **more: object) -> dict[str, object]:
        """Return the fields of `snapshot-auto/config/NAME`."""
        return {
            "storage_type": "aws-s3",
            "interval": "1h",
            "path_prefix": prefix,
            "aws_s3_bucket": self.name,
            "aws_s3_region": REGION,
            "aws_s3_endpoint": self.address,
            "aws_s3_disable_tls": True,
            "aws_s3_force_path_style": True,
            "aws_access_key_id": ACCESS_KEY,
            "aws_secret_access_key": SECRET_KEY,
        } | more

    def url(self, prefix: str = "vault") -> str:
        return f"s3://{self.name}/{prefix}"

    @property
    def variables(self):
        """The environment of `snapshot fetch`."""
        keys = {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}
        return keys | {"AWS_REGION": REGION, "AWS_ENDPOINT_URL": self.address}

    def land_late(self, *, times=float("inf")):
        """Close the connections of uploads without a response, and store the objects at `mend`."""

        def respond(forward):
            self._late.append(forward)
            self.stalled.set()
            raise ConnectionAbortedError

        self.on("PUT", respond, times=times)

    def mend(self):
        while self._late:
            self._late.pop(0)()
        super().mend()

    def names(self):
        with self._s3.turn:
            pages = self._s3.client.get_paginator("list_objects_v2").paginate(Bucket=self.name)
            return sorted(each["Key"] for page in pages for each in page.get("Contents", ()))

    def get(self, name):
        return self._call("get_object", Key=name)["Body"].read()

    def put(self, name, content):
        self._call("put_object", Key=name, Body=content)

    def delete(self, name):
        self._call("delete_object", Key=name)

    def keep_versions(self):
        self._call("put_bucket_versioning", VersioningConfiguration={"Status": "Enabled"})

    def open_uploads(self):
        return self._call("list_multipart_uploads").get("Uploads", [])

    def copy_to(self, directory):
        """Write each object into a file, as `aws s3 sync` does."""
        for name in self.names():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            (directory / name).write_bytes(self.get(name))

    def _call(self, operation, **fields):
        with self._s3.turn:
            return getattr(self._s3.client, operation)(Bucket=self.name, **fields)

    def forward(self, method, path, body, headers):
        """Return the server's status, body and headers."""
        connection = http.client.HTTPConnection("127.0.0.1", self._s3.port, timeout=WAIT_SECONDS_MAX)
        with self._s3.turn, contextlib.closing(connection):
            if self.ignores_conditions and method == "PUT":  # The header is signed, so it cannot be removed.
                self.delete(path.removeprefix(f"/{self.name}/"))
            connection.request(method, path, body, headers)
            response = connection.getresponse()
            return response.status, response.read(), *response.getheaders()


class _Handler(BaseHTTPRequestHandler):
    def _handle(self):
        bucket, headers = self.server.front, dict(self.headers)
        with contextlib.suppress(OSError):  # The client has gone, or a rule closes the connection.
            length = int(self.headers.get("Content-Length", 0))
            if len(body := self.rfile.read(length)) < length:
                return
            action = "LIST" if "list-type=" in self.path else "DELETE" if "?delete" in self.path else self.command
            call = {"Action": action, "method": self.command, "path": self.path, "headers": headers, "body": body}
            forward = partial(bucket.forward, self.command, self.path, body, headers)
            for deviation in bucket.deviations:
                forward = partial(deviation, bucket, call, forward)
            self._send(*bucket.apply_rules(call, forward))

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = _handle  # noqa: N815 -- the names that http.server calls

    def _send(self, status, body, *headers):
        content = body.encode() if isinstance(body, str) else body
        self.send_response(status)
        for name, value in ({"content-length": len(content)} | {name.lower(): each for name, each in headers}).items():
            if name not in _OWN_HEADERS:
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, *_):
        pass


class S3Server:
    """A running server. Each request holds `turn`."""

    def __init__(self, port, turn):
        self.port, self.turn, self.address = port, turn, f"http://127.0.0.1:{port}"
        self.client = botocore.session.Session().create_client(
            "s3",
            REGION,
            endpoint_url=self.address,
            aws_access_key_id=ACCESS_KEY,
            aws_secret_access_key=SECRET_KEY,
            config=botocore.config.Config(proxies={}, defaults_mode="legacy"),
        )

    def bucket(self) -> Bucket:
        return Bucket(self)

    def stores_objects(self):
        with contextlib.suppress(botocore.exceptions.ClientError), self.bucket():
            return True
        return False


@contextlib.contextmanager
def s3_server(kind=""):
    """Yield an `S3Server`: "moto" or "seaweedfs", by default that of `S3_SERVER`."""
    start = {"moto": _moto, "seaweedfs": _seaweedfs}[kind or os.environ.get("S3_SERVER") or "moto"]
    with start() as server, contextlib.closing(server.client):
        yield server


@contextlib.contextmanager
def _moto():
    with moto_server() as moto:
        yield S3Server(moto.port, threading.RLock())  # Its conditional writes are not atomic.


@contextlib.contextmanager
def _seaweedfs():
    weed, process = program("weed"), Server()
    keys = [{"accessKey": each, "secretKey": SECRET_KEY} for each in (ACCESS_KEY, GOOGLE_KEY)]
    users = {"identities": [{"name": "vault", "credentials": keys, "actions": ["Admin", "Read", "Write", "List"]}]}
    names = ["s3.port.grpc", *(f"{part}.port{end}" for part in ("master", "volume", "filer") for end in ("", ".grpc"))]
    ports = free_ports(len(names))
    try:
        process.start(
            weed, "server", "-s3", "-master.telemetry=false", "-ip=127.0.0.1", "-ip.bind=127.0.0.1",
            f"-dir={process.directory}", "-volume.max=1000", "-master.volumeSizeLimitMB=1024", "-s3.port.iceberg=0",
            f"-s3.port={process.port}", f"-s3.config={process.write('s3.json', json.dumps(users))}",
            "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", "-volume.minFreeSpace=0",
            *(f"-{name}={port}" for name, port in zip(names, ports, strict=True)),
        )  # fmt: skip
        server = S3Server(process.port, contextlib.nullcontext())
        wait_until(server.stores_objects, "SeaweedFS stores objects", poll_seconds=0.5)
        yield server
    finally:
        process.stop(signal.SIGKILL)
        process.remove()
        for name, port in zip(names, ports, strict=True):  # No flag moves these sockets.
            Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{port}.sock").unlink(missing_ok=True)
