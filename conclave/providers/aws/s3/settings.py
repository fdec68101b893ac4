"""The settings of a bucket, and the endpoint and key that follow from them. Settings override the environment."""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.formats.text import clean_value
from conclave.providers.aws.settings import DEFAULT_REGION, KEY_TEXT, Key, domain_of
from conclave.storage.errors import ObjectStoreError

_ENDPOINT: Final = re.compile(
    r"(?:(https?)://)?([\w-]+(?:\.[\w-]+)*\.?|\[[0-9a-fA-F:]+\])(:\d{1,5})?((?:/[\w.~-]+)*)/?", re.ASCII
)
"""Its groups are the scheme, the host, the port with its colon, and the path. Only the host is required."""
_WITHOUT_SUBDOMAINS: Final = re.compile(r"localhost|[\d.]+|\[.*")
"""The hosts that cannot have a bucket's name in front: localhost, and IPv4 and IPv6 addresses."""
_PATTERNS: Final = {
    "aws_s3_bucket": r"[A-Za-z0-9][\w.-]{0,254}",
    "aws_s3_region": r"[\w.-]*",
    **dict.fromkeys(("aws_access_key_id", "aws_secret_access_key", "aws_session_token", "aws_s3_kms_key"), "[ -~]*"),
}
_GOOGLE_KEY: Final = re.compile(r"GOOG[A-Z0-9]{16,}")
_KEY_VARIABLES: Final = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")


class S3Settings(Struct, frozen=True, kw_only=True):
    """The settings of Vault's `snapshot-auto` for S3. Without keys, the environment or the machine's role supplies them."""

    aws_s3_bucket: str
    aws_s3_region: str = ""
    aws_access_key_id: str = ""
    aws_secret_access_key: str = ""
    aws_session_token: str = ""
    aws_s3_endpoint: str = ""
    aws_s3_disable_tls: bool = False
    aws_s3_force_path_style: bool = False
    aws_s3_enable_kms: bool = False
    aws_s3_server_side_encryption: bool = False
    aws_s3_kms_key: str = ""

    def __repr__(self) -> str:
        return f"S3Settings(aws_s3_bucket={self.aws_s3_bucket!r})"


class BucketEndpoint(NamedTuple):
    """Where a bucket is. `host` includes a port, and `path` has no slash at its end."""

    scheme: str
    host: str
    path: str
    region: str

    @property
    def origin(self) -> str:
        return f"{self.scheme}://{self.host}"

    @property
    def is_amazon(self) -> bool:
        """Whether the region is one of AWS. That includes private and FIPS endpoints."""
        return self.host.endswith(f".{domain_of(self.region)}")


def validate(settings: S3Settings, prefix: str) -> None:
    """Raise `ObjectStoreError` if a setting is invalid."""
    for name, pattern in _PATTERNS.items():
        if not re.fullmatch(pattern, getattr(settings, name), re.ASCII):
            raise ObjectStoreError(f"{name} is missing, or has invalid characters")
    if prefix and (not prefix.isprintable() or {"", ".", ".."} & set(prefix.split("/"))):
        raise ObjectStoreError('path_prefix must be printable, without "//", "." or ".." between its parts')
    keys = settings.aws_access_key_id, settings.aws_secret_access_key
    if (any(keys) or settings.aws_session_token) and not all(keys):
        raise ObjectStoreError("credentials need both aws_access_key_id and aws_secret_access_key")
    if settings.aws_s3_enable_kms and settings.aws_s3_server_side_encryption:
        raise ObjectStoreError("aws_s3_enable_kms and aws_s3_server_side_encryption exclude each other")
    if settings.aws_s3_kms_key and not settings.aws_s3_enable_kms:
        raise ObjectStoreError("aws_s3_kms_key needs aws_s3_enable_kms")


def bucket_endpoint(settings: S3Settings, environment: Mapping[str, str]) -> BucketEndpoint:
    """Return the endpoint, or raise `ObjectStoreError`.

    The bucket is named in the host, as in `backups.s3.eu-west-1.amazonaws.com`. It is named in the path instead, as in
    `localhost:9000/backups`, if the settings say so, if the endpoint comes from the environment, or if the bucket's name
    cannot be a subdomain of the host.
    """
    bucket = settings.aws_s3_bucket
    region = _region(settings, environment)
    from_environment = environment.get("AWS_ENDPOINT_URL_S3") or environment.get("AWS_ENDPOINT_URL")
    endpoint = settings.aws_s3_endpoint or from_environment or f"s3.{region}.{domain_of(region)}"
    scheme, host, port, path = _split_endpoint(endpoint, disables_tls=settings.aws_s3_disable_tls)
    is_from_environment = bool(from_environment) and not settings.aws_s3_endpoint
    can_be_subdomain = re.fullmatch("[a-z0-9-]+", bucket) and not _WITHOUT_SUBDOMAINS.fullmatch(host)
    if settings.aws_s3_force_path_style or is_from_environment or not can_be_subdomain:
        return BucketEndpoint(scheme, host + port, f"{path}/{bucket}", region)
    return BucketEndpoint(scheme, f"{bucket}.{host}{port}", path, region)


def _region(settings: S3Settings, environment: Mapping[str, str]) -> str:
    from_environment = environment.get("AWS_REGION") or environment.get("AWS_DEFAULT_REGION")
    region = settings.aws_s3_region or from_environment or DEFAULT_REGION
    if not re.fullmatch(_PATTERNS["aws_s3_region"], region, re.ASCII):
        raise ObjectStoreError("AWS_REGION must be a name like us-east-1")
    return region


def _split_endpoint(endpoint: str, *, disables_tls: bool) -> tuple[str, str, str, str]:
    """Return the scheme, the host, the port and the path. The port has its colon, or is "" if it is the scheme's default."""
    found = _ENDPOINT.fullmatch(endpoint)
    scheme, host, port, path = found.groups("") if found else ("", "", "", "")
    is_port_valid = not port or int(port.removeprefix(":")) <= 0xFFFF
    if found is None or not is_port_valid:
        raise ObjectStoreError("the S3 endpoint must be a host, or an HTTP or HTTPS URL without a user or a query")
    if scheme == "https" and disables_tls:
        raise ObjectStoreError("aws_s3_disable_tls contradicts an endpoint with https://")
    if not scheme:
        scheme = "http" if disables_tls else "https"
    if (scheme, port) in {("http", ":80"), ("https", ":443")}:
        port = ""
    return scheme, host, port, path


def fixed_key(settings: S3Settings, environment: Mapping[str, str]) -> Key | None:
    """Return the access key of the settings, or else of the environment. With None, the node's other credentials apply."""
    if settings.aws_access_key_id:
        return Key(settings.aws_access_key_id, settings.aws_secret_access_key, settings.aws_session_token)
    access_key, secret_key, token = (clean_value(environment.get(name, "")) for name in _KEY_VARIABLES)
    if not (access_key or secret_key):
        return None
    is_secret_valid = secret_key != "" and secret_key.isprintable()
    if not (KEY_TEXT.fullmatch(access_key) and is_secret_valid and token.isprintable()):
        raise ObjectStoreError("credentials need both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, in ASCII characters")
    return Key(access_key, secret_key, token)


def is_google(settings: S3Settings, environment: Mapping[str, str]) -> bool:
    """Tell whether the bucket is in Google Cloud Storage. Behind a private endpoint, only the key shows that."""
    key = fixed_key(settings, environment)
    host = bucket_endpoint(settings, environment).host
    return host.endswith(".googleapis.com") or bool(key and _GOOGLE_KEY.fullmatch(key.access_key))
