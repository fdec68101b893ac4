"""Credentials, authorities, proxies and connections of buckets. One server on loopback plays all parts."""

import asyncio
import json
import os
import re
import socket
import ssl
from http.server import BaseHTTPRequestHandler
from ipaddress import ip_address

import pytest
from cryptography import x509

from conclave.providers.aws.s3 import connections
from conclave.providers.aws.s3.settings import S3Settings
from conclave.providers.aws.s3.store import S3Store, open_bucket
from conclave.sdk.connectors.http_client import HttpSettings
from conclave.storage.errors import ObjectStoreError
from tests.support.certificates import issue
from tests.support.fakes import on_loop
from tests.support.providers.aws_front import Front, result

pytestmark = pytest.mark.usefixtures("loopback_only")
KEYS = {"AWS_ACCESS_KEY_ID": "variable", "AWS_SECRET_ACCESS_KEY": "secret"}
SESSION = {"SecretAccessKey": "s", "Token": "t", "SessionToken": "t", "Expiration": "2999-01-01T00:00:00Z"}


class Handler(BaseHTTPRequestHandler):
    """The content of each object is the id of the key that has signed its request."""

    def _handle(self):
        self.server.front.calls.append(self.path)
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        content = self._content(self.headers.get("Authorization", "")).encode()
        self.send_response(200)
        self.send_header("Content-Length", len(content))
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = _handle  # noqa: N815 -- the names that http.server calls

    def _content(self, authorization):
        if signer := re.search("Credential=([^/]*)", authorization):
            return signer[1]
        if self.command == "POST":
            fields = "".join(f"<{name}>{text}</{name}>" for name, text in (SESSION | {"AccessKeyId": "web"}).items())
            return result("AssumeRoleWithWebIdentity", f"<Credentials>{fields}</Credentials>")
        return json.dumps(SESSION | {"AccessKeyId": authorization or "instance"}) if "role" in self.path else "role"

    def log_message(self, *_):
        pass


@pytest.fixture
def server():
    with Front(handler=Handler) as front:
        yield front


@pytest.fixture
def read(server, monkeypatch, tmp_path):
    """Return a function that reads an object with these variables."""

    def with_variables(**variables):
        addresses = dict.fromkeys(("AWS_ENDPOINT_URL", "AWS_EC2_METADATA_SERVICE_ENDPOINT"), server.address)
        for name, value in (addresses | {"AWS_EC2_METADATA_DISABLED": "false", "NO_PROXY": ""} | variables).items():
            monkeypatch.setenv(name, value.format(server=server.address, home=tmp_path))
        return asyncio.run(open_bucket(os.environ, "b", "").read("a")).decode()

    return with_variables


@pytest.mark.parametrize(
    ("variables", "signer"),
    [
        (KEYS, "variable"),
        ({"AWS_PROFILE": "backup", "AWS_SHARED_CREDENTIALS_FILE": "{home}/keys"}, "profile"),
        ({"AWS_CONTAINER_CREDENTIALS_FULL_URI": "{server}/role", "AWS_CONTAINER_AUTHORIZATION_TOKEN": "pod"}, "pod"),
        ({"AWS_WEB_IDENTITY_TOKEN_FILE": "{home}/keys", "AWS_ROLE_ARN": "arn:aws:iam::123456789012:role/a"}, "web"),
        ({}, "instance"),
        (dict.fromkeys(KEYS, ""), "instance"),
    ],
)
def test_the_named_identity_signs(read, tmp_path, variables, signer):
    (tmp_path / "keys").write_text("[backup]\naws_access_key_id=profile\naws_secret_access_key=s\n")

    assert read(**variables) == signer


@pytest.mark.parametrize(
    ("variables", "message"),
    [
        ({"AWS_EC2_METADATA_DISABLED": "true"}, "no AWS credentials"),
        ({"AWS_PROFILE": "absent"}, "ProfileNotFound"),
        ({"AWS_ACCESS_KEY_ID": "alone"}, "need both"),
        (KEYS | {"AWS_SESSION_TOKEN": "é"}, "characters"),
        (KEYS | {"AWS_REGION": "a/b"}, "AWS_REGION"),
        (KEYS | {"AWS_CA_BUNDLE": "{home}/absent"}, "AWS_CA_BUNDLE"),
        (KEYS | {"AWS_CA_BUNDLE": __file__}, "AWS_CA_BUNDLE"),
    ],
)
def test_unusable_variables_send_nothing(read, server, variables, message):
    with pytest.raises(ObjectStoreError, match=message):
        read(**variables)
    assert not server.calls


@pytest.mark.parametrize("endpoint", ["", "bucket.vpce-1.s3.cn-north-1.vpce.amazonaws.com.cn"])
def test_a_web_identity_goes_to_the_partition_of_the_bucket(endpoint):
    unused = S3Store(S3Settings(aws_s3_bucket="b", aws_s3_region="cn-north-1", aws_s3_endpoint=endpoint), "", {})

    assert unused._client._node._session().get_config_variable("region") == "cn-north-1"


@pytest.mark.parametrize(
    ("host", "exceptions", "is_proxied"),
    [("s3.test", "", True), ("s3.test", "s3.test:%d", False), ("127.0.0.1", "", False)],
)
def test_proxies_follow_the_rules_of_other_calls(read, server, monkeypatch, host, exceptions, is_proxied):
    resolve = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *more, **named: resolve("127.0.0.1", *more, **named))
    endpoint = f"http://{host}:{server.port}"

    read(**KEYS, AWS_ENDPOINT_URL=endpoint, HTTP_PROXY="{server}", NO_PROXY=exceptions.replace("%d", str(server.port)))

    assert server.calls == [endpoint * is_proxied + "/b/a"]


def test_a_self_signed_authority_is_trusted_beside_those_of_the_system(read, tmp_path):
    authority = x509.BasicConstraints(ca=True, path_length=None)
    own = issue("CN=s3", None, authority, x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]))
    (tmp_path / "own").write_text(own.pem)
    (tmp_path / "other").write_text(issue("CN=other", None, authority).pem)
    context, secure = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), Front(handler=Handler)
    context.load_cert_chain(own.save(tmp_path / "pair"))
    secure._server.socket = context.wrap_socket(secure._server.socket, server_side=True)
    variables = KEYS | {"AWS_ENDPOINT_URL": f"https://127.0.0.1:{secure.port}"}

    with secure:
        with pytest.raises(ObjectStoreError, match="not trusted: self"):
            read(**variables)
        assert read(**variables, AWS_CA_BUNDLE="{home}/own")
        assert read(**variables, AWS_CA_BUNDLE="{home}/other", SSL_CERT_FILE="{home}/own")


@on_loop
async def test_connections_are_shared_until_they_are_idle():
    settings = HttpSettings("http://127.0.0.1")
    with connections.shared_client(settings) as first:
        await asyncio.sleep(3 * connections.IDLE_SECONDS)
    with connections.shared_client(settings) as second:
        pass
    await asyncio.sleep(3 * connections.IDLE_SECONDS)

    assert first is second
    assert not connections._open
