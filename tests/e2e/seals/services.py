"""A key service for each type of seal, all on this machine: a file, a real Conclave, SoftHSM, and mocks of three clouds.

Every cloud seal gets explicit credentials and the address of its mock. Metadata and instance discovery are switched off.
"""

import base64
import contextlib
import fcntl
import json
import os
import ssl
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

import jwt
from cryptography.fernet import Fernet
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from jwt.utils import base64url_decode, base64url_encode, to_base64url_uint

from conclave.server import dev_certificates
from tests.support.harness import Node
from tests.support.outside import Asked, HttpResponse, OutsideServer
from tests.support.programs import program

SECRET = "credential-of-the-seal"
POLICY = 'path "transit/+/unseal" { capabilities = ["update"] }'


class Service:
    """A running key service.

    Attributes:
        keys: of the seal's block.
        environment: all variables of a node that uses it.
        secrets: texts that no log may contain.
    """

    type: str

    def __init__(self, directory: Path, stack: contextlib.ExitStack) -> None:
        self.directory, self.stack = directory, stack
        self.environment = {"HOME": str(directory), "AWS_EC2_METADATA_DISABLED": "true", "NO_GCE_CHECK": "true"}
        self.node_settings: dict[str, Any] = {
            "is_forked": True,
            "more_environment": self.environment,
            "more_config": 'log_level = "debug"',
        }
        self.secrets = {SECRET}
        self.is_down = False
        self.keys = self.start()

    def start(self) -> dict[str, str]:
        raise NotImplementedError

    def set_down(self, is_down: bool) -> None:
        self.is_down = is_down

    def after_kill(self) -> None:
        """Undo the effects of a kill on a service that runs inside the nodes."""

    def block(self, **more: str) -> str:
        lines = "".join(f"  {key} = {json.dumps(value)}\n" for key, value in (self.keys | more).items())
        return f'seal "{self.type}" {{\n{lines}}}\n'

    def serve(self) -> str:
        """Start a server with TLS for `response`, and return its address."""
        files = self.stack.enter_context(dev_certificates.certificates(str(self.directory), ["keys.test"]))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files / dev_certificates.CERTIFICATE_FILE, files / dev_certificates.KEY_FILE)
        self.authority = str(files / dev_certificates.AUTHORITY_FILE)
        self.environment |= {"REQUESTS_CA_BUNDLE": self.authority, "AWS_CA_BUNDLE": self.authority}
        self.server = OutsideServer(self._respond_to_if_up, context)
        self.stack.callback(self.server.stop)
        return self.server.address

    def _respond_to_if_up(self, asked: Asked) -> HttpResponse:
        is_cut_off = asked.body is None and int(asked.headers.get("content-length", 0)) > 0  # its sender was killed
        return (503, {}) if self.is_down or is_cut_off else self.respond(asked)

    def respond(self, asked: Asked) -> HttpResponse:
        raise NotImplementedError


class Static(Service):
    type = "static"

    def start(self) -> dict[str, str]:
        self._key = os.urandom(32).hex()
        self.secrets.add(self._key)
        self.set_down(False)
        return {"current_key_id": "one", "current_key": f"file://{self.directory}/key"}

    def set_down(self, is_down: bool) -> None:
        """The platform provides a wrong key."""
        (self.directory / "key").write_text("00" * 32 if is_down else self._key)


class Transit(Service):
    """A Conclave behind a proxy with TLS."""

    type = "transit"

    def start(self) -> dict[str, str]:
        self.node = Node(self.directory, "keys", seal=Static(self.directory, self.stack).block(), **self.node_settings)
        self.stack.callback(self.node.end)
        self.node.start()
        self.root = self.node.request("PUT", "sys/init", {})[1]["root_token"]
        for path, body in (
            ("sys/mounts/transit", {"type": "transit"}),
            ("transit/keys/unseal", {}),
            ("sys/policies/acl/unseal", {"policy": POLICY}),
            ("auth/token/create", {"id": SECRET, "policies": ["unseal"], "period": "1h"}),
        ):
            assert self.node.request("POST", path, body, self.root)[0] in (200, 204)
        keys = {"address": self.serve(), "token": SECRET, "mount_path": "transit/", "key_name": "unseal"}
        return keys | {"tls_ca_cert": self.authority}

    def respond(self, asked: Asked) -> HttpResponse:
        token = asked.headers.get("x-vault-token", "")
        return self.node.request(asked.method, asked.path.removeprefix("/v1/"), asked.body, token)


class SoftHsm(Service):
    type = "pkcs11"

    def start(self) -> dict[str, str]:
        (self.directory / "tokens").mkdir()
        (self.directory / "no-tokens").mkdir()
        self.environment["SOFTHSM2_CONF"] = str(self.directory / "softhsm2.conf")
        self.set_down(False)
        self.tool("--init-token", "--free", "--label", "conclave", "--so-pin", "officer")
        (self._token_file,) = self.directory.glob("tokens/*/token.object")
        self._token = self._token_file.read_bytes()
        keys = {"lib": str(program("libsofthsm2.so")), "token_label": "conclave", "pin": SECRET}
        return keys | {"key_label": "unseal", "generate_key": "true"}

    def after_kill(self) -> None:
        """SoftHSM rewrites this file at each login, and a kill can leave it empty. Hardware does not die with a node."""
        with self._token_file.open("r+b") as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            if not file.read():
                file.write(self._token)

    def tool(self, *arguments: str) -> None:
        command = [
            str(program("softhsm2-util")),
            "--module",
            str(program("libsofthsm2.so")),
            *arguments,
            "--pin",
            SECRET,
        ]
        subprocess.run(command, env=self.environment, check=True, capture_output=True)

    def set_down(self, is_down: bool) -> None:
        """The token is unplugged."""
        written = self.directory / "softhsm2.new"
        written.write_text(f"directories.tokendir = {self.directory / ('no-tokens' if is_down else 'tokens')}\n")
        written.replace(self.environment["SOFTHSM2_CONF"])


class SymmetricCloud(Service):
    _cipher = Fernet(Fernet.generate_key())

    def encrypt(self, plaintext: str) -> str:
        self.secrets.add(plaintext)
        return base64.b64encode(self._cipher.encrypt(plaintext.encode())).decode()

    def decrypt(self, ciphertext: str) -> str:
        return self._cipher.decrypt(base64.b64decode(ciphertext)).decode()


class Aws(SymmetricCloud):
    type = "awskms"

    def start(self) -> dict[str, str]:
        keys = {"endpoint": self.serve(), "region": "eu-west-1", "kms_key_id": "alias/unseal"}
        return keys | {"access_key": "TESTKEY", "secret_key": SECRET}

    def respond(self, asked: Asked) -> HttpResponse:
        if not all(part in asked.headers["authorization"] for part in ("Credential=TESTKEY/", "/eu-west-1/kms/")):
            return 400, {"__type": "UnrecognizedClientException", "message": "unknown access key"}
        arn = "arn:aws:kms:eu-west-1:000000000000:key/1"
        if asked.headers["x-amz-target"] == "TrentService.Decrypt":
            return 200, {"KeyId": arn, "Plaintext": self.decrypt(asked.body["CiphertextBlob"])}
        if asked.body["KeyId"] != "alias/unseal":
            return 400, {"__type": "NotFoundException", "message": "no such key"}
        return 200, {"KeyId": arn, "CiphertextBlob": self.encrypt(asked.body["Plaintext"])}


def pem_of(key: rsa.RSAPrivateKey) -> str:
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    return key.private_bytes(*form).decode()


class Google(SymmetricCloud):
    type = "gcpckms"
    NAME = "projects/p/locations/global/keyRings/ring/cryptoKeys/unseal"

    def start(self) -> dict[str, str]:
        address, file = self.serve(), self.directory / "account.json"
        self._key = rsa.generate_private_key(65537, 2048)
        account = {"type": "service_account", "client_email": "seal@p.test", "token_uri": f"{address}/token"}
        file.write_text(json.dumps(account | {"private_key": pem_of(self._key)}))
        return {
            "endpoint": address,
            "credentials": str(file),
            "project": "p",
            "key_ring": "ring",
            "crypto_key": "unseal",
        }

    def respond(self, asked: Asked) -> HttpResponse:
        jwt.PyJWS().decode(
            asked.headers["authorization"].removeprefix("Bearer "), jwt.Key.load(self._key.public_key(), "RS256")
        )
        if asked.path == f"/v1/{self.NAME}:encrypt":
            return 200, {
                "name": f"{self.NAME}/cryptoKeyVersions/1",
                "ciphertext": self.encrypt(asked.body["plaintext"]),
            }
        if asked.path == f"/v1/{self.NAME}:decrypt":
            return 200, {"plaintext": self.decrypt(asked.body["ciphertext"])}
        return 404, {"error": {"code": 404, "message": "no such key"}}


class Azure(Service):
    """The login service and the key vault in one."""

    type = "azurekeyvault"

    def start(self) -> dict[str, str]:
        self._key = rsa.generate_private_key(65537, 2048)
        address = self.serve()
        keys = {"endpoint": address, "authority_host": address, "vault_name": "keys", "key_name": "unseal"}
        return keys | {"tenant_id": "tenant", "client_id": "client", "client_secret": SECRET}

    def respond(self, asked: Asked) -> HttpResponse:
        login = f"{self.server.address}/tenant"
        if asked.path.endswith("/openid-configuration"):
            return 200, {"authorization_endpoint": login, "token_endpoint": f"{login}/token", "issuer": f"{login}/v2.0"}
        if asked.path == "/tenant/token":
            if parse_qs(asked.body)["client_secret"] != [SECRET]:
                return 401, {"error": "invalid_client", "error_description": "wrong secret"}
            return 200, {"access_token": "access", "expires_in": 3600, "token_type": "Bearer"}
        if asked.headers.get("authorization") != "Bearer access":
            return 401, {}, {"WWW-Authenticate": f'Bearer authorization="{login}", resource="{self.server.address}"'}
        return *self._use_key(asked), {"Content-Type": "application/json"}

    def _use_key(self, asked: Asked) -> tuple[int, object]:
        kid = f"{self.server.address}/keys/unseal/v1"
        if asked.path.rstrip("/") in ("/keys/unseal", "/keys/unseal/v1"):
            modulus = to_base64url_uint(self._key.public_key().public_numbers().n).decode()
            key = {"kid": kid, "kty": "RSA", "key_ops": ["wrapKey", "unwrapKey"], "n": modulus, "e": "AQAB"}
            return 200, {"key": key, "attributes": {"enabled": True}}
        if asked.path == "/keys/unseal/v1/unwrapkey" and asked.body["alg"] == "RSA-OAEP-256":
            oaep = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
            value = base64url_encode(self._key.decrypt(base64url_decode(asked.body["value"]), oaep)).decode()
            self.secrets.add(value)
            return 200, {"kid": kid, "value": value}
        return 404, {"error": {"code": "KeyNotFound", "message": "no such key"}}


SERVICES: dict[str, type[Service]] = {kind.type: kind for kind in (Static, Transit, SoftHsm, Aws, Google, Azure)}


@contextlib.contextmanager
def key_service(kind: str, directory: Path) -> Iterator[Service]:
    """Yield a running service with its files below `directory`."""
    (directory / kind).mkdir()
    with contextlib.ExitStack() as stack:
        yield SERVICES[kind](directory / kind, stack)
