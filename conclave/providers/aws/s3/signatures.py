"""Signs requests to a bucket with AWS Signature Version 4, in Amazon's dialect or Google's. Pure.

The dialects differ only in names, such as the prefix of headers. botocore can sign only in Amazon's. But Google Cloud Storage
accepts its header for conditional writes only in a request that is signed in Google's dialect.

Source: "Authenticating Requests (AWS Signature Version 4)" in the API reference of Amazon S3.
"""

import hashlib
import hmac
from collections.abc import Mapping
from typing import Final, NamedTuple

from conclave.providers.aws.settings import Key


class Dialect(NamedTuple):
    """The names in a provider's signatures."""

    version: str
    header_prefix: str
    service: str


AMAZON: Final = Dialect("AWS4", "x-amz", "s3")
GOOGLE: Final = Dialect("GOOG4", "x-goog", "storage")


class Signer(NamedTuple):
    """Signs at one time, such as 20270301T143000Z."""

    dialect: Dialect
    key: Key
    region: str
    time: str

    def headers(self, method: str, target: str, given: Mapping[str, str], body_sha256: str) -> dict[str, str]:
        """Return all headers of a request.

        Args:
            target: the path and the sorted query, percent-encoded.
            given: with names in lower case, including `host`.
        """
        version, prefix, service = self.dialect
        headers = {**given, f"{prefix}-date": self.time, f"{prefix}-content-sha256": body_sha256}
        if self.key.token:
            headers[f"{prefix}-security-token"] = self.key.token
        path, _, query = target.partition("?")
        canonical_headers = "".join(f"{name}:{' '.join(value.split())}\n" for name, value in sorted(headers.items()))
        signed_headers = ";".join(sorted(headers))
        canonical_request = f"{method}\n{path}\n{query}\n{canonical_headers}\n{signed_headers}\n{body_sha256}"
        request_sha256 = hashlib.sha256(canonical_request.encode()).hexdigest()

        algorithm = f"{version}-HMAC-SHA256"
        date = self.time[:8]
        scope = f"{date}/{self.region}/{service}/{version.lower()}_request"
        string_to_sign = f"{algorithm}\n{self.time}\n{scope}\n{request_sha256}"

        signing_key = f"{version}{self.key.secret_key}".encode()
        for part in scope.split("/"):
            signing_key = hmac.digest(signing_key, part.encode(), "sha256")
        signature = hmac.digest(signing_key, string_to_sign.encode(), "sha256").hex()
        fields = f"Credential={self.key.access_key}/{scope}, SignedHeaders={signed_headers}, Signature={signature}"
        return headers | {"authorization": f"{algorithm} {fields}"}
