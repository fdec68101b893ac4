"""The requests of secrets engines. Each function prepares a server, and returns `count` requests."""

import base64
import itertools
import os
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from cryptography.x509 import ocsp

from bench.accounts import CREATION
from bench.sweep.servers import Request, Server
from tests.support.identity_provider import EDWARDS, RSA
from tests.support.servers import postgres_server

SECRETS: Final = 48
"""That repeated reads share."""
_OCSP_SUCCESSFUL: Final = "\x0a\x01\x00"  # responseStatus in DER: RFC 6960, section 4.2.1

get, post = partial(Request, "GET"), partial(Request, "POST")


def new_name() -> str:
    """Return a name that is not in use."""
    return f"n{os.urandom(6).hex()}"


def repeated(requests: Sequence[Request], count: int) -> list[Request]:
    """Return `count` requests, by taking these in turn."""
    return list(itertools.islice(itertools.cycle(requests), count))


def _random_text(characters: int) -> str:
    return base64.b64encode(os.urandom(characters * 3 // 4)).decode()


# -- kv --


def kv_writes(_server: Server, count: int, *, value_bytes: int = 40) -> list[Request]:
    """Write new secrets with eight keys into a new folder."""
    folder = new_name()
    secrets = ({f"key{number}": _random_text(value_bytes) for number in range(8)} for _ in range(count))
    return [post(f"secret/data/{folder}/s{number}", {"data": each}, "version") for number, each in enumerate(secrets)]


def kv_first_reads(server: Server, count: int, *, value_bytes: int = 40) -> list[Request]:
    """Read each of some new secrets once."""
    writes = kv_writes(server, count, value_bytes=value_bytes)
    server.send(writes)
    return [get(each.path, expected='"key7"') for each in writes]


def kv_reads(server: Server, count: int) -> list[Request]:
    """Read the same secrets again and again."""
    return repeated(kv_first_reads(server, SECRETS), count)


def kv_large_reads(server: Server, count: int) -> list[Request]:
    """Read secrets of 100 kB."""
    return repeated(kv_first_reads(server, 6, value_bytes=12_500), count)


def kv_connecting_reads(server: Server, count: int) -> list[Request]:
    """Make a TLS handshake for each read."""
    return [each._replace(has_new_connection=True) for each in kv_reads(server, count)]


def kv_lists(server: Server, count: int) -> list[Request]:
    """List a folder of 100 secrets."""
    folder = kv_first_reads(server, 100)[0].path.split("/")[2]
    return [get(f"secret/metadata/{folder}?list=true", expected='"s99"')] * count


def kv_deletions(server: Server, count: int) -> list[Request]:
    """Delete secrets with their metadata."""
    return [Request("DELETE", each.path.replace("/data/", "/metadata/")) for each in kv_first_reads(server, count)]


# -- transit --


def _transit_key(server: Server, kind: str) -> str:
    server.enable("mounts", "transit")
    name = new_name()
    server.write(f"transit/keys/{name}", type=kind)
    return name


def encryptions(server: Server, count: int, *, batch: int = 0) -> list[Request]:
    """Encrypt 48 bytes, or a batch of such items."""
    item = {"plaintext": _random_text(64)}
    fields: dict[str, Any] = {"batch_input": [item] * batch} if batch else item
    return [post(f"transit/encrypt/{_transit_key(server, 'aes256-gcm96')}", fields, "vault:v1:")] * count


def decryptions(server: Server, count: int) -> list[Request]:
    """Decrypt 48 bytes."""
    key, plaintext = _transit_key(server, "aes256-gcm96"), _random_text(64)
    ciphertext = server.write(f"transit/encrypt/{key}", plaintext=plaintext)["data"]["ciphertext"]
    return [post(f"transit/decrypt/{key}", {"ciphertext": ciphertext}, plaintext)] * count


def signatures(server: Server, count: int) -> list[Request]:
    """Sign with P-256."""
    return [
        post(f"transit/sign/{_transit_key(server, 'ecdsa-p256')}", {"input": _random_text(64)}, "vault:v1:")
    ] * count


def verifications(server: Server, count: int) -> list[Request]:
    """Verify a signature of P-256."""
    key, text = _transit_key(server, "ecdsa-p256"), _random_text(64)
    signature = server.write(f"transit/sign/{key}", input=text)["data"]["signature"]
    return [post(f"transit/verify/{key}", {"input": text, "signature": signature}, '"valid":true')] * count


# -- pki --


def _authority(server: Server, key_type: str) -> str:
    """Return a new mount with a root and a role."""
    mount = new_name()
    server.write(f"sys/mounts/{mount}", type="pki")
    server.write(f"{mount}/root/generate/internal", common_name="Sweep", key_type=key_type, ttl="48h")
    server.write(
        f"{mount}/roles/web", allowed_domains="example.com", allow_subdomains=True, key_type=key_type, ttl="6h"
    )
    return mount


def _issuances(mount: str, count: int) -> list[Request]:
    return [
        post(f"{mount}/issue/web", {"common_name": f"{new_name()}.example.com"}, "PRIVATE KEY") for _ in range(count)
    ]


def issuances(server: Server, count: int) -> list[Request]:
    """Issue certificates with new P-256 keys."""
    return _issuances(_authority(server, "ec"), count)


def signed_requests(server: Server, count: int) -> list[Request]:
    """Let an RSA-2048 root sign a CSR."""
    draft = x509.CertificateSigningRequestBuilder().subject_name(x509.Name.from_rfc4514_string("CN=web.example.com"))
    csr = draft.sign(RSA, hashes.SHA256()).public_bytes(Encoding.PEM).decode()
    return [post(f"{_authority(server, 'rsa')}/sign/web", {"csr": csr}, "BEGIN CERTIFICATE")] * count


def certificate_revocations(server: Server, count: int) -> list[Request]:
    """Revoke certificates. Each revocation rebuilds the CRL, which begins empty."""
    mount = _authority(server, "ec")
    serials = server.values(_issuances(mount, count), "data", "serial_number")
    return [post(f"{mount}/revoke", {"serial_number": each}, "revocation_time") for each in serials]


def ocsp_requests(server: Server, count: int) -> list[Request]:
    """Ask once for the status of each of some certificates."""
    mount, requests = _authority(server, "ec"), []
    for issued in server.values(_issuances(mount, count), "data"):
        leaf, root = (x509.load_pem_x509_certificate(issued[name].encode()) for name in ("certificate", "issuing_ca"))
        asked = (
            ocsp.OCSPRequestBuilder().add_certificate(leaf, root, hashes.SHA256()).build().public_bytes(Encoding.DER)
        )
        requests.append(post(f"{mount}/ocsp", asked, _OCSP_SUCCESSFUL, "", content_type="application/ocsp-request"))
    return requests


# -- ssh and totp --


def ssh_signatures(server: Server, count: int) -> list[Request]:
    """Let an Ed25519 authority sign a user's key."""
    server.enable("mounts", "ssh")
    server.write("ssh/config/ca", key_type="ssh-ed25519")
    server.write("ssh/roles/user", key_type="ca", allow_user_certificates=True, allowed_users="*", ttl="1h")
    key = EDWARDS.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    return [post("ssh/sign/user", {"public_key": key, "valid_principals": "user"}, "signed_key")] * count


def totp_keys(server: Server, count: int) -> list[Request]:
    """Generate keys with their QR codes."""
    server.enable("mounts", "totp")
    fields = {"generate": True, "issuer": "Sweep", "account_name": "user@example.com"}
    return [post(f"totp/keys/{new_name()}", fields, "barcode") for _ in range(count)]


def totp_codes(server: Server, count: int) -> list[Request]:
    """Read the current code of a key."""
    (creation,) = totp_keys(server, 1)
    server.send([creation])
    return [get(creation.path.replace("/keys/", "/code/"), expected='"code"')] * count


# -- PostgreSQL --


def credentials(server: Server, count: int) -> list[Request]:
    """Create accounts."""
    database = server.outside.get(postgres_server)
    server.enable("mounts", "database")
    server.write(
        "database/config/pg",
        plugin_name="postgresql-database-plugin",
        connection_url=database.url(),
        username=database.ADMIN[0],
        password=database.ADMIN[1],
        allowed_roles="*",
    )
    server.write("database/roles/app", db_name="pg", creation_statements=CREATION, default_ttl="1h")
    return [get("database/creds/app", expected='"password"')] * count


def lease_renewals(server: Server, count: int) -> list[Request]:
    """Renew the leases of some accounts in turn."""
    leases = server.values(credentials(server, 24), "lease_id")
    return repeated([post("sys/leases/renew", {"lease_id": each}, each) for each in leases], count)


def lease_revocations(server: Server, count: int) -> list[Request]:
    """Revoke leases, and wait until their accounts are gone."""
    leases = server.values(credentials(server, count), "lease_id")
    return [post("sys/leases/revoke", {"lease_id": each, "sync": True}) for each in leases]
