"""The settings of a connection to AWS, and the endpoints that follow from them.

AWS consists of *partitions*: separate groups of regions, such as China or GovCloud, each with its own IAM. The start of a
region's name tells its partition. IAM has one endpoint in each partition, and STS has one in each region.

Source: AWS General Reference, "Service endpoints and quotas" of IAM and STS.
"""

import os
import re
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from conclave.formats.text import clean_value
from conclave.sdk.connectors.http_client import check_address
from conclave.sdk.engine import Context
from conclave.sdk.errors import InvalidRequest

DEFAULT_REGION: Final = "us-east-1"
FALLBACKS_MAX: Final = 4
"""Limit of further STS endpoints."""
KEY_TEXT: Final = re.compile(r"[!-~]{1,16384}")
"""Any part of a key. It goes into a header."""
_BOTH_OR_NEITHER: Final = "set both access_key and secret_key, or neither"
_REGION: Final = re.compile(r"[a-z0-9][a-z0-9-]{0,62}")
_ENDPOINT: Final = re.compile(r"(?ai)https?://(\[[0-9a-f:.]+\]|[\w.-]{1,253})(:(?P<port>\d{1,5}))?(/[\w./~-]{0,1024})?")


class Key(Struct, frozen=True, array_like=True):
    """An access key; that of a session has a token. New fields go last, with defaults."""

    access_key: str
    secret_key: str
    token: str = ""

    def __repr__(self) -> str:
        return f"Key({self.access_key!r})"


class Endpoint(NamedTuple):
    """The address of a service, and the region in the signatures for it."""

    address: str
    region: str


GLOBAL_STS: Final = Endpoint("https://sts.amazonaws.com", DEFAULT_REGION)


class AwsSettings(Struct, frozen=True):
    """How a mount reaches AWS.

    Attributes:
        access_key: with `secret_key`; empty: the node's credential chain.
        region: selects the partition and the default endpoints; empty: the node's, or else us-east-1.
        sts_region: empty: `region`.
        sts_fallbacks: tried in turn while STS is unavailable. An empty address is the default one of the region.
        max_retries: -1: the default.
        is_confined: whether the mount is in a namespace, and so must not use the node's credentials.
    """

    access_key: str = ""
    secret_key: str = ""
    region: str = ""
    iam_endpoint: str = ""
    sts_endpoint: str = ""
    sts_region: str = ""
    sts_fallbacks: tuple[Endpoint, ...] = ()
    max_retries: int = -1
    is_confined: bool = False

    def __repr__(self) -> str:
        return f"AwsSettings({self.access_key!r})"

    def with_key(self, key: Key) -> AwsSettings:
        return replace(self, access_key=key.access_key, secret_key=key.secret_key)


class _Partition(NamedTuple):
    name: str
    region_prefix: str
    domain: str
    iam_host: str
    iam_region: str


_PARTITIONS: Final = (
    _Partition("aws-cn", "cn-", "amazonaws.com.cn", "iam.cn-north-1", "cn-north-1"),
    _Partition("aws-eusc", "eusc-", "amazonaws.eu", "iam.eusc-de-east-1", "eusc-de-east-1"),
    _Partition("aws-us-gov", "us-gov-", "amazonaws.com", "iam.us-gov", "us-gov-west-1"),
    _Partition("aws-iso", "us-iso-", "c2s.ic.gov", "iam.us-iso-east-1", "us-iso-east-1"),
    _Partition("aws-iso-b", "us-isob-", "sc2s.sgov.gov", "iam.us-isob-east-1", "us-isob-east-1"),
    _Partition("aws-iso-f", "us-isof-", "csp.hci.ic.gov", "iam.us-isof-south-1", "us-isof-south-1"),
    _Partition("aws-iso-e", "eu-isoe-", "cloud.adc-e.uk", "iam.eu-isoe-west-1", "eu-isoe-west-1"),
    _Partition("aws", "", "amazonaws.com", "iam", DEFAULT_REGION),  # last, because its prefix matches every region
)


def iam_endpoint(settings: AwsSettings) -> Endpoint:
    """Return the endpoint of IAM. Each partition has one, and signatures name its region."""
    partition = _partition(_region(settings))
    return Endpoint(settings.iam_endpoint or f"https://{partition.iam_host}.{partition.domain}", partition.iam_region)


def sts_endpoint(region: str) -> Endpoint:
    """Return the default endpoint of STS in a region.

    Raises:
        InvalidRequest: this is not the name of a region.
    """
    if not _REGION.fullmatch(region):
        raise InvalidRequest("the region must be a name like us-east-1")
    if region == "aws-global":
        return GLOBAL_STS
    plain = region.removesuffix("-fips")
    # A region with the suffix "-fips" has a host of its own, except in GovCloud.
    service = "sts" if plain == region or plain.startswith("us-gov-") else "sts-fips"
    return Endpoint(f"https://{service}.{plain}.{_partition(plain).domain}", plain)


def sts_endpoints(settings: AwsSettings) -> list[Endpoint]:
    """Return the endpoints of STS, in the order in which they are tried."""
    found = []
    for address, given_region in (Endpoint(settings.sts_endpoint, settings.sts_region), *settings.sts_fallbacks):
        if address == GLOBAL_STS.address:  # Its signatures always name the default region.
            found.append(GLOBAL_STS)
        else:
            default = sts_endpoint(given_region or _region(settings))
            found.append(Endpoint(address or default.address, default.region))
    return found


def domain_of(region: str) -> str:
    """Return the domain of a region's default endpoints."""
    return _partition(region).domain


def region_in(partition: str) -> str:
    """Return a region of the partition that an ARN names; empty if that is unknown."""
    return next((each.iam_region for each in _PARTITIONS if each.name == partition), "")


def is_own_partition(settings: AwsSettings, region: str) -> bool:
    """Tell whether a region is in the partition that a mount works in."""
    return _partition(region) == _partition(_region(settings))


def _partition(region: str) -> _Partition:
    return next(each for each in _PARTITIONS if region.startswith(each.region_prefix))


def _region(settings: AwsSettings) -> str:
    if settings.region:
        return settings.region
    if settings.is_confined:
        return DEFAULT_REGION
    node_region = os.environ.get("AWS_REGION") or os.environ.get("AWS_DEFAULT_REGION", "")
    return node_region if _REGION.fullmatch(node_region) else DEFAULT_REGION


def check_settings(settings: AwsSettings) -> AwsSettings:
    """Return the settings without surrounding white space.

    Raises:
        InvalidRequest: one is invalid; the message has the name of Vault's field.
    """
    access_key = clean_value(settings.access_key)
    secret_key = clean_value(settings.secret_key)
    for name, value in (("access_key", access_key), ("secret_key", secret_key)):
        if value and not KEY_TEXT.fullmatch(value):
            raise InvalidRequest(f"{name} must be one word of ASCII characters")
    if secret_key and not access_key:
        raise InvalidRequest(_BOTH_OR_NEITHER)
    if settings.max_retries < -1:
        raise InvalidRequest("max_retries must be 0 or more, or -1 for the default")
    if len(settings.sts_fallbacks) > FALLBACKS_MAX:
        raise InvalidRequest(f"there are more than {FALLBACKS_MAX} fallback endpoints of STS")
    fallbacks = tuple(
        Endpoint(_checked_address(address, "sts_fallback_endpoints"), _checked_region(region, "sts_fallback_regions"))
        for address, region in settings.sts_fallbacks
    )
    return replace(
        settings,
        access_key=access_key,
        secret_key=secret_key,
        region=_checked_region(settings.region, "region"),
        iam_endpoint=_checked_address(settings.iam_endpoint, "iam_endpoint"),
        sts_endpoint=_checked_address(settings.sts_endpoint, "sts_endpoint"),
        sts_region=_checked_region(settings.sts_region, "sts_region"),
        sts_fallbacks=fallbacks,
    )


def check_key_pair(ctx: Context, settings: AwsSettings, *, is_strict: bool) -> None:
    """Warn of an access key without its secret key; with `is_strict`, reject it.

    As in Vault, an operator may write the access key first, and the secret key in a second request. But a write that would
    drop a stored secret key must pass `is_strict`.
    """
    if settings.access_key and not settings.secret_key:
        if is_strict:
            raise InvalidRequest(_BOTH_OR_NEITHER)
        ctx.advise("AWS cannot be called until the secret_key of this access_key is set")


def _checked_region(text: str, name: str) -> str:
    region = clean_value(text)
    if region and not _REGION.fullmatch(region):
        raise InvalidRequest(f"{name} must be a name like us-east-1")
    return region


def _checked_address(text: str, name: str) -> str:
    """Return an address; as in AWS's libraries, a host alone means HTTPS."""
    given = clean_value(text)
    if not given:
        return ""
    address = check_address(given if "://" in given else f"https://{given}", name)
    found = _ENDPOINT.fullmatch(address)
    if found is None or (found["port"] and int(found["port"]) > 65535):
        raise InvalidRequest(f"{name} must be an address like https://host:port, without a login or a query")
    return address
