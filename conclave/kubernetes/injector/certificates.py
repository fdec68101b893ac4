"""The automatic TLS certificate of the injector's webhook.

The Kubernetes API server trusts a webhook by the `caBundle` in its MutatingWebhookConfiguration, which the setting `tls_auto`
names. The certificate is self-signed, and is served only after that bundle has it. A replica of the injector adds its
certificate to the bundle and keeps the others, so old and new pods are both trusted during a rollout.

With the setting `use_leader_elector`, replicas share one certificate in a Secret. Despite that name, they elect no leader:
each write is conditional on the version that was read, and the loser reads again.

A *pair* is a certificate and its private key in PEM form, under the keys "cert" and "key", as in the data of that Secret.
"""

import datetime as dt
import logging
import secrets
from collections.abc import Sequence
from typing import Final
from urllib.parse import quote

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import ExtendedKeyUsageOID
from msgspec import Struct

from conclave.api.sockets.tls import TlsFiles
from conclave.kubernetes.injector.settings import Settings
from conclave.sdk.connectors.kubernetes_client import Metadata, OwnCluster, Secret, object_path

log = logging.getLogger(__name__)

VALIDITY: Final = dt.timedelta(days=90)
RENEW_BEFORE: Final = dt.timedelta(days=30)
SKEW: Final = dt.timedelta(hours=1)
"""A new certificate is backdated by this much, in case the API server's clock is behind."""
BUNDLE_CERTIFICATES_MAX: Final = 16
"""Enough for a rollout of eight replicas that share no Secret."""
WEBHOOKS_PATH: Final = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations"


class _ClientConfig(Struct, rename="camel"):
    ca_bundle: bytes = b""


class _Webhook(Struct, rename="camel"):
    client_config: _ClientConfig


class _Configuration(Struct):
    metadata: Metadata
    webhooks: list[_Webhook]


class AutomaticCertificate:
    """Creates, renews and publishes the certificate."""

    def __init__(self, settings: Settings, cluster: OwnCluster) -> None:
        self._settings = settings
        self._cluster = cluster
        self._pair: dict[str, bytes] = {}

    async def current(self, now: dt.datetime) -> TlsFiles:
        """Return a valid certificate that the API server trusts.

        Raises:
            RequestError: the API server rejected, or cannot be reached; try again.
        """
        if self._settings.use_leader_elector:
            self._pair = await self._shared(now)
        elif not _is_usable(self._pair, self._settings.hosts, now):
            self._pair = new_pair(self._settings.hosts, now)
        await self._publish(self._pair["cert"], now)
        return TlsFiles(certificates=self._pair["cert"].decode(), key=self._pair["key"].decode(), client_authorities="")

    async def _shared(self, now: dt.datetime) -> dict[str, bytes]:
        path = object_path(self._settings.namespace, "secrets", self._settings.tls_secret)
        secret = await self._cluster.read(path, Secret)
        if _is_usable(secret.data, self._settings.hosts, now):
            return secret.data
        pair = new_pair(self._settings.hosts, now)
        await self._cluster.patch(path, {"/data": pair}, unchanged=secret.metadata)
        return pair

    async def _publish(self, certificate: bytes, now: dt.datetime) -> None:
        path = f"{WEBHOOKS_PATH}/{quote(self._settings.tls_auto, safe='')}"
        configuration = await self._cluster.read(path, _Configuration)
        changes = {
            f"/webhooks/{number}/clientConfig/caBundle": _pruned(webhook.client_config.ca_bundle, now) + certificate
            for number, webhook in enumerate(configuration.webhooks)
            if certificate not in webhook.client_config.ca_bundle
        }
        if changes:
            await self._cluster.patch(path, changes, unchanged=configuration.metadata)
            log.info("published the webhook's certificate")


def new_pair(hosts: Sequence[str], now: dt.datetime) -> dict[str, bytes]:
    """Return `cert` and `key` in PEM form."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name.from_rfc4514_string(f"CN=Conclave injector {secrets.token_hex(4)}")  # unique within the bundle
    certificate = (
        x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
        .not_valid_before(now - SKEW)
        .not_valid_after(now + VALIDITY)
        .add_extension(x509.SubjectAlternativeName([x509.DNSName(host) for host in hosts]), critical=False)
        .add_extension(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return {
        "cert": certificate.public_bytes(Encoding.PEM),
        "key": key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()),
    }


def _is_usable(pair: dict[str, bytes], hosts: Sequence[str], now: dt.datetime) -> bool:
    try:
        certificate = x509.load_pem_x509_certificate(pair.get("cert", b""))
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound:
        return False
    has_hosts = set(hosts) <= set(names.get_values_for_type(x509.DNSName))
    return "key" in pair and has_hosts and now < certificate.not_valid_after_utc - RENEW_BEFORE


def _pruned(bundle: bytes, now: dt.datetime) -> bytes:
    """Return the newest valid certificates of a bundle, with room for one more."""
    try:
        valid = [each for each in x509.load_pem_x509_certificates(bundle) if now < each.not_valid_after_utc]
    except ValueError:
        return b""
    kept_count = BUNDLE_CERTIFICATES_MAX - 1
    newest = valid[-kept_count:]  # `_publish` appends each new certificate.
    return b"".join(each.public_bytes(Encoding.PEM) for each in newest)
