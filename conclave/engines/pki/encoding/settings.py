"""The settings of a mount: its own address, the URLs in certificates, and the options of CRLs and OCSP.

Each type is both the body of a write and the stored record. A record has the names of its fields, so they must not change.

AIA (Authority Information Access) is the extension of a certificate that tells where to find its issuer and OCSP responder.
As in Vault, the messages use that term for all of these URLs, including those of CRLs.
"""

import re
from operator import attrgetter
from typing import Annotated, Final

from msgspec import Meta, Struct

from conclave.engines.pki.encoding.fields import String
from conclave.sdk import InvalidRequest, Storage, common, ignored
from conclave.sdk.fields.marks import DURATION_TEXT
from conclave.sdk.formats import parse_seconds

CLUSTER: Final = "config/cluster"
URLS: Final = "config/urls"
CRL: Final = "config/crl"
URLS_MAX: Final = 16
"""URLs of one kind; each certificate contains them all."""
CRL_ENTRIES_DEFAULT: Final = 100_000
# A scheme, and then printable ASCII without braces, so a template that is not filled does not match. Spaces are allowed
# after the first character, because the paths of LDAP URLs often have some.
_URL: Final = re.compile(r"[A-Za-z][A-Za-z0-9+.-]*://[!-z|~][ -z|~]*")
type _UrlList = Annotated[list[String], Meta(max_length=URLS_MAX)]
type _Replicated = Annotated[bool, ignored("there is no performance replication")]


class Cluster(Struct):
    """The addresses at which clients reach this mount."""

    path: Annotated[String, Meta(description="The URL of this mount, such as `https://vault.example.com/v1/pki`.")] = ""
    aia_path: Annotated[
        String,
        Meta(
            description="The value of `{{cluster_aia_path}}` in `config/urls`: this mount's URL for downloads, which "
            "may be plain HTTP."
        ),
    ] = ""


class Locations(Struct):
    """The URLs that certificates contain."""

    issuing_certificates: Annotated[_UrlList, Meta(description="URLs of the issuer's certificate.")] = []
    crl_distribution_points: Annotated[_UrlList, Meta(description="URLs of the CRL.")] = []
    delta_crl_distribution_points: Annotated[_UrlList, Meta(description="URLs of the delta CRL.")] = []
    ocsp_servers: Annotated[_UrlList, Meta(description="URLs of the OCSP responder.")] = []

    @property
    def has_urls(self) -> bool:
        """Whether any list has an entry."""
        return any(_url_lists(self))

    def by_field(self) -> dict[str, list[str]]:
        """Return the lists that are not empty."""
        lists = zip(Locations.__struct_fields__, _url_lists(self), strict=True)
        return {name: urls for name, urls in lists if urls}

    def filled(self, cluster: Cluster, issuer_id: str) -> Locations:
        """Return the URLs with values in place of their templates.

        Raises:
            InvalidRequest: a template has no value.
        """
        values = {
            "{{issuer_id}}": issuer_id,
            "{{cluster_path}}": cluster.path,
            "{{cluster_aia_path}}": cluster.aia_path,
        }

        def fill(url: str) -> str:
            for template, value in values.items():
                if template in url and not value:
                    raise InvalidRequest(f"unable to template AIA URLs: config/cluster has no value for {template}")
                url = url.replace(template, value)
            return url

        return Locations(**{name: [fill(url) for url in urls] for name, urls in self.by_field().items()})

    def check(self, *, has_templates: bool) -> None:
        """Reject entries that are not URLs. With `has_templates`, sample values fill the templates for this check."""
        example = self.filled(Cluster("http://cluster", "http://cluster"), "issuer") if has_templates else self
        for name, urls in example.by_field().items():
            for url in urls:
                check_url(url, f"Authority Information Access (AIA) parameter {name}")


# Returns the four lists of a `Locations`, without the fields that a subclass adds.
_url_lists: Final = attrgetter(*Locations.__struct_fields__)


class Urls(Locations):
    """The URLs for issuers that have none of their own."""

    enable_templating: Annotated[
        bool, Meta(description="Replace `{{issuer_id}}`, `{{cluster_path}}` and `{{cluster_aia_path}}` in the URLs.")
    ] = False


@common("expiry", "auto_rebuild", "disable")
class CrlSettings(Struct):
    """The options of CRLs and OCSP. Durations keep the form in which they were written."""

    expiry: Annotated[String, Meta(description="The lifetime of a CRL."), DURATION_TEXT] = "72h"
    disable: Annotated[bool, Meta(description="Publish empty CRLs; revocations are still recorded.")] = False
    ocsp_disable: Annotated[bool, Meta(description="Respond to OCSP requests with `unauthorized`.")] = False
    ocsp_expiry: Annotated[
        String, Meta(description="The lifetime of an OCSP response; 0: responses state no expiry."), DURATION_TEXT
    ] = "12h"
    auto_rebuild: Annotated[
        bool, Meta(description="Let the revocations of three seconds share one CRL. CRLs are renewed in any case.")
    ] = False
    auto_rebuild_grace_period: Annotated[
        String, Meta(description="How long before its expiry a CRL is rebuilt."), DURATION_TEXT
    ] = "12h"
    enable_delta: Annotated[bool, Meta(description="Publish delta CRLs; needs `auto_rebuild`.")] = False
    delta_rebuild_interval: Annotated[
        String,
        Meta(description="The longest wait for a delta CRL after a revocation; it never exceeds three seconds."),
        DURATION_TEXT,
    ] = "15m"
    allow_expired_cert_revocation: Annotated[bool, Meta(description="Also revoke expired certificates.")] = False
    cross_cluster_revocation: _Replicated = False
    unified_crl: _Replicated = False
    unified_crl_on_existing_paths: _Replicated = False
    max_crl_entries: Annotated[
        int,
        Meta(description="The most entries of one CRL; further revocations fail. -1: no limit; 0: unchanged.", ge=-1),
    ] = CRL_ENTRIES_DEFAULT

    def check(self) -> None:
        """Reject malformed durations and options that contradict each other."""
        expiry = duration_seconds(self.expiry, "expiry")
        grace = duration_seconds(self.auto_rebuild_grace_period, "auto_rebuild_grace_period")
        interval = duration_seconds(self.delta_rebuild_interval, "delta_rebuild_interval")
        duration_seconds(self.ocsp_expiry, "ocsp_expiry")  # only to reject an invalid one
        shorter = f"must be strictly shorter than CRL expiry ({self.expiry})"
        if not expiry:
            raise InvalidRequest("expiry must be greater than zero")
        if self.auto_rebuild and grace >= expiry:
            raise InvalidRequest(f"CRL auto-rebuilding grace period ({self.auto_rebuild_grace_period}) {shorter}")
        if self.enable_delta and interval >= expiry:
            raise InvalidRequest(f"CRL delta rebuild window ({self.delta_rebuild_interval}) {shorter}")
        if self.enable_delta and not self.auto_rebuild:
            raise InvalidRequest("Delta CRLs cannot be enabled when auto rebuilding is disabled; set auto_rebuild")


def cluster_of(storage: Storage) -> Cluster:
    """Return `config/cluster`."""
    return storage.recall(CLUSTER, Cluster) or Cluster()


def urls_of(storage: Storage) -> Urls:
    """Return `config/urls`."""
    return storage.recall(URLS, Urls) or Urls()


def crl_settings_of(storage: Storage) -> CrlSettings:
    """Return `config/crl`."""
    return storage.recall(CRL, CrlSettings) or CrlSettings()


def check_url(url: str, field: str) -> None:
    """Reject a string that is not an absolute URL in ASCII."""
    if not _URL.fullmatch(url):
        raise InvalidRequest(f"invalid URL found in {field}: {url}")


def duration_seconds(text: str, field: str) -> int:
    """Return the value of a duration in a string field; it must not be negative."""
    try:
        seconds = parse_seconds(text)
    except ValueError as error:
        raise InvalidRequest(f"given {field} could not be decoded: {error}") from None
    if seconds < 0:
        raise InvalidRequest(f"{field} must be greater than or equal to 0, got: {text}")
    return seconds
