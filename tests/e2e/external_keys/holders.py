"""Real holders of the keys `root` (RSA), `intermediate` (ECDSA) and `data` (AES), and their faults."""

import fcntl
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager

from tests.e2e.importing.moves import Server
from tests.e2e.seals.services import SECRET, SoftHsm

_GENERATE = """
import sys, pkcs11
from pkcs11 import Attribute, KeyType
from pkcs11.util.ec import encode_named_curve_parameters

with pkcs11.lib(sys.argv[1]).get_token(token_label="conclave").open(rw=True, user_pin=sys.argv[2]) as session:
    session.generate_keypair(KeyType.RSA, 2048, label="root", id=b"1", store=True)
    curve = {Attribute.EC_PARAMS: encode_named_curve_parameters("secp256r1")}
    domain = session.create_domain_parameters(KeyType.EC, curve, local=True)
    domain.generate_keypair(label="intermediate", id=b"2", store=True)
    session.generate_key(KeyType.AES, 256, label="data", id=b"3", store=True)
"""
TYPES = {"root": "rsa-2048", "intermediate": "ecdsa-p256", "data": "aes256-gcm96"}


class Hsm:
    def __init__(self, directory, stack):
        token = SoftHsm(directory, stack)
        self.environment = token.environment | {"BAO_PKCS11_ALIASES": f"softhsm={token.keys['lib']}"}
        subprocess.run([sys.executable, "-c", _GENERATE, token.keys["lib"], SECRET], env=self.environment, check=True)
        self.config = {"plugin": "pkcs11", "lib": "softhsm", "token_label": "conclave", "pin": SECRET}
        self.keys = {name: {"label": name} for name in TYPES}
        (self._token,) = directory.glob("tokens/*")

    @contextmanager
    def stopped(self):
        """Unplug the token, which invalidates its handles."""
        away = self._token.rename(self._token.parents[1] / "unplugged")
        try:
            yield
        finally:
            away.rename(self._token)

    @contextmanager
    def hanging(self):
        """Lock the token's files. The library waits for them in each call."""
        with ExitStack() as stack:
            for file in self._token.iterdir():
                fcntl.lockf(stack.enter_context(file.open("r+b")), fcntl.LOCK_EX)
            yield


class Bao:
    def __init__(self, directory, stack):
        self.server = server = Server(directory, "bao")
        stack.callback(server.http.close)
        stack.callback(server.stop)
        server.start()
        server.write("sys/mounts/held", type="transit")
        for name, kind in TYPES.items():
            server.write(f"held/keys/{name}", type=kind)
        server.write("held/keys/data/rotate")  # Only this one: OpenBao's pki fails with a second version.
        self.config = {"plugin": "transit", "address": server.address, "token": server.token, "mount_path": "held"}
        self.keys = {name: {"name": name, "version": 2 if name == "data" else 1} for name in TYPES}

    @contextmanager
    def stopped(self):
        self.server.stop()
        try:
            yield
        finally:
            self.server.start()

    @contextmanager
    def hanging(self):
        self.server.node.send(signal.SIGSTOP)
        try:
            yield
        finally:
            self.server.node.send(signal.SIGCONT)


def link(api, name, holder):
    """Add the configuration NAME, a root at NAME-root, its intermediate at NAME, and all keys at NAME-transit."""
    config = f"sys/external-keys/configs/{name}"
    mounts = {f"{name}-root": "pki", name: "pki", f"{name}-transit": "transit"}
    for mount, kind in mounts.items():
        api.write(f"sys/mounts/{mount}", type=kind)
    api.write(config, **holder.config)
    for key, fields in holder.keys.items():
        api.write(f"{config}/keys/{key}", **fields)
        for mount in mounts:
            api.write(f"{config}/keys/{key}/grants/{mount}")
        api.write(f"{name}-transit/keys/{key}", type="external-key", external_key_ref=f"{name}:{key}")
    api.write(f"{name}-root/root/generate/kms", common_name="Root", external_key_ref=f"{name}:root", ttl="700h")
    request = api.write(
        f"{name}/intermediate/generate/kms", common_name="Issuing", external_key_ref=f"{name}:intermediate"
    )
    signed = api.write(
        f"{name}-root/root/sign-intermediate", csr=request["data"]["csr"], common_name="Issuing", ttl="600h"
    )
    api.write(f"{name}/intermediate/set-signed", certificate=signed["data"]["certificate"])
    api.write(
        f"{name}/roles/web", allowed_domains="acme.test", allow_subdomains=True, key_type="ec", ttl="1h", max_ttl="1h"
    )
