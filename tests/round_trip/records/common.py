"""Values that the records of several mounts share."""

import json
from typing import Any

from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from tests.round_trip.trials import Record
from tests.support.certificates import CA, issue
from tests.support.providers.google_cloud import private_key

AUTHORITY, OTHER = issue("CN=Authority", None, CA), issue("CN=Other", None, CA)

SECRETS = {"password", "password_hash", "bindpass", "secret", "private_key", "oidc_client_secret", "client_tls_key"}
SECRETS |= {"service_account_jwt", "token_reviewer_jwt", "tls_certificate_key"}
SECRETS |= {"client_secret", "keep_stored", "overwrite_rotated"}
"""Fields that no read returns."""

SAMPLES: dict[str, Any] = {
    "rotation_schedule": "0 3 * * 6",
    "rotation_window": 7200,
    "token_type": "batch",
    "tls_min_version": "tls11",
    "tls_max_version": "tls13",
    "dereference_aliases": "always",
    "username_template": "{{random 8}}",
    "password_policy": "$password_policy",
    "kubernetes_host": "$outside/other",
    **dict.fromkeys(("certificate", "kubernetes_ca_cert", "tls_ca", "ocsp_ca_certificates", "ca_cert"), OTHER.pem),
    **dict.fromkeys(("client_tls_cert", "tls_certificate", "jwks_ca_pem", "oidc_discovery_ca_pem"), OTHER.pem),
}
"""Values by field, for all records."""


def setting(path: str, fields: dict[str, Any] | None = None, **more: Any) -> Record:
    """Return a record that is only changed."""
    return Record(path, fields or {}, is_deletable=False, **more)


ROOT_ROTATION = {"rotation_policy"}
GCP_KEY = {
    "type": "service_account",
    "client_email": "vault@shop-1.iam.gserviceaccount.com",
    "private_key_id": "a" * 40,
}
GCP_KEY["private_key"] = private_key(0).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode()
GCP_CONFIG = setting(
    "config",
    {"credentials": json.dumps(GCP_KEY)},
    samples={"custom_endpoint": {"iam": "$outside"}},
    rejected=ROOT_ROTATION | {"identity_token_audience", "identity_token_ttl", "service_account_email"},
    unread={"credentials"},
)
KUBERNETES = {"kubernetes_host": "$outside", "disable_local_ca_jwt": True, "kubernetes_ca_cert": AUTHORITY.pem}
SELECTOR = '{"matchLabels": {"team": "blue"}}'
TEMPLATE = '{"team": {{identity.entity.name}}}'
