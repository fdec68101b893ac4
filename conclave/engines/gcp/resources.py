"""Finds the API that has the IAM policy of a resource of Google Cloud. Pure.

A *binding* grants IAM roles on a resource, so the engine must read and write that resource's policy. The services differ in
their paths, versions and methods for that. A binding names its resource in one of three spellings:

    //pubsub.googleapis.com/projects/p/topics/t                          a full resource name
    https://www.googleapis.com/compute/v1/projects/p/zones/z/disks/d     a self-link
    projects/p/topics/t                                                  a relative name, if only one service has its type

The *type* of a resource is its name without the ids, such as `projects/topics`.
A name only selects a row of `SERVICES`, so it cannot send the mount's token to another host.

Source: the methods `getIamPolicy` and `setIamPolicy` in each service's API description; AIP-122 (resource names).
"""

import re
from enum import Enum, auto
from typing import Final, NamedTuple

from conclave.engines.gcp.resource_types import service_of
from conclave.sdk import InvalidRequest

NAME_CHARACTERS_MAX: Final = 1024


class Style(Enum):
    """How a policy is read and written."""

    GET = auto()  # GET …:getIamPolicy, POST …:setIamPolicy
    POST = auto()  # POST …:getIamPolicy with the options in the body
    POST_QUERY = auto()  # the same with the options in the query
    TABLE = auto()  # as POST, but Google's client for BigQuery permits only version 1
    COMPUTE = auto()  # GET …/getIamPolicy, POST …/setIamPolicy
    STORAGE = auto()  # GET and PUT …/iam
    OBJECT = auto()  # the same without options
    DATASET = auto()  # GET and PATCH of a BigQuery dataset, which has an access list instead


class Api(NamedTuple):
    """How a service usually serves its policies."""

    style: Style
    prefix: str  # of its paths


def _rows(style: Style, prefix: str, names: str) -> dict[str, Api]:
    return dict.fromkeys(names.split(), Api(style, prefix))


SERVICES: Final = {
    **_rows(Style.GET, "v1", "connectors contactcenterinsights discoveryengine"),
    "identitytoolkit": Api(Style.POST, "v2"),
    "runtimeconfig": Api(Style.GET, "v1beta1"),
    **_rows(Style.GET, "v1", "apigateway apigee apigeeregistry apphub artifactregistry backupdr beyondcorp biglake"),
    **_rows(
        Style.GET, "v1", "bigqueryreservation binaryauthorization cloudbilling clouddeploy cloudkms config dataform"
    ),
    **_rows(
        Style.GET, "v1", "datafusion datamigration dataplex domains eventarc gkebackup gkehub gkeonprem healthcare"
    ),
    **_rows(Style.GET, "v1", "managedidentities metastore ml networkconnectivity networkmanagement networksecurity"),
    **_rows(Style.GET, "v1", "networkservices privateca pubsub secretmanager securesourcemanager sourcerepo"),
    **_rows(Style.GET, "v1", "vmwareengine workstations"),
    **_rows(Style.GET, "v2", "cloudbuild cloudfunctions notebooks run"),
    **_rows(Style.POST, "v1", "accesscontextmanager analyticshub bigqueryconnection containeranalysis datacatalog"),
    **_rows(Style.POST, "v1", "dataproc iap securitycenter servicedirectory servicemanagement spanner"),
    **_rows(Style.POST, "v2", "bigquerydatapolicy bigtableadmin cloudtasks logging"),
    **_rows(Style.POST_QUERY, "v1", "aiplatform iam"),
    "bigquery": Api(Style.TABLE, "bigquery/v2"),
    "compute": Api(Style.COMPUTE, "compute/v1"),
    "crm": Api(Style.POST, "v3"),
    "deploymentmanager": Api(Style.COMPUTE, "deploymentmanager/v2"),
    "dns": Api(Style.POST, "dns/v1"),
    "storage": Api(Style.STORAGE, "storage/v1"),
}
"""The APIs, by the service's key in the mount's setting `custom_endpoint`. "crm" stands for cloudresourcemanager."""

_OTHER_STYLES: Final = (
    ("bigquery", r"projects/datasets", Style.DATASET),
    ("iam", r"(projects/)?locations/(workloadIdentityPools|workforcePools)(/.+)?", Style.POST),
    ("storage", r"b/o", Style.OBJECT),
)
"""The types whose style is not that of their service: the service, a pattern for `_type_of`, and the style."""

_OTHER_VERSIONS: Final = (
    ("aiplatform", r"projects/locations/endpoints", "v1beta1"),
    ("beyondcorp", r"projects/locations/(applicationDomains|applications|connections|connectors)", "v1alpha"),
    ("containeranalysis", r"providers/notes", "v1alpha1"),
    ("datafusion", r"projects/locations/instances/namespaces", "v1beta1"),
    ("notebooks", r"projects/locations/runtimes", "v1"),
    ("privateca", r"projects/locations/(certificateAuthorities(/.+)?|reusableConfigs)", "v1beta1"),
    ("run", r"projects/locations/workerpools", "v1"),
    ("servicedirectory", r"projects/locations/namespaces/workloads", "v1beta1"),
)
"""The types that the usual version of their service lacks: the service, a pattern for `_type_of`, and the version."""
_FULL_NAME: Final = re.compile(r"//(?P<service>\w+)\.googleapis\.com/(?P<name>.+)")
_SELF_LINK: Final = re.compile(
    r"""
    https?:// (?P<host>\w+) \.googleapis\.com/
    (?: (?P<service>\w+) / )?   # as in www.googleapis.com/compute/; without it, the host names the service
    v\d\w* /                    # v1, v1beta1
    (?P<name>.+)
    """,
    re.VERBOSE,
)
_PATH: Final = re.compile(
    r"""
    [\w] [\w.@:~+%-]*               # No segment starts with a dot, so none is "..".
    ( / [\w(] [\w.@:~+%()-]* )+     # The later ones may have parentheses.
    """,
    re.ASCII | re.VERBOSE,
)
_BUCKET: Final = re.compile(r"\A(?:projects/_/)?buckets/(?P<bucket>[^/]+)(?P<objects>/objects(?=/))?")
"""The start of a name in Cloud Storage, whose API spells it differently: `buckets/x/objects/y` becomes `b/x/o/y`."""


class Resource(NamedTuple):
    """A resource with an IAM policy; all spellings of its name give the same one."""

    service: str
    name: str

    @property
    def style(self) -> Style:
        """How its policy is read and written."""
        for service, types, style in _OTHER_STYLES:
            if service == self.service and re.fullmatch(types, _type_of(self.name)):
                return style
        return SERVICES[self.service].style

    @property
    def path(self) -> list[str]:
        """The segments of its path in the service's API."""
        prefix = _other_version(self) or SERVICES[self.service].prefix
        return [*prefix.split("/"), *_segments(self.name)]


def read_resource(text: str) -> Resource:
    """Return the resource with a name, or raise `InvalidRequest`."""
    if len(text) > NAME_CHARACTERS_MAX:
        raise InvalidRequest(f"the name of a resource has at most {NAME_CHARACTERS_MAX} characters")
    service, name = _service_and_name(text)
    name = _BUCKET.sub(_as_in_storage_api, name)
    if not _PATH.fullmatch(name):
        raise InvalidRequest(f'invalid resource "{text}": it is not the name of a resource of Google Cloud')
    service = service or service_of(_type_of(name))
    if not service:
        raise InvalidRequest(f'invalid resource "{text}": write its full name, as //SERVICE.googleapis.com/{name}')
    service = "crm" if service == "cloudresourcemanager" else service
    if service not in SERVICES:
        raise InvalidRequest(f'invalid resource "{text}": unsupported service {service}')
    if SERVICES[service].style is Style.COMPUTE:
        name = _with_global(name)
    return Resource(service, name)


def _service_and_name(text: str) -> tuple[str, str]:
    """Split any of the three spellings; the service is empty for a relative name."""
    if full := _FULL_NAME.fullmatch(text):
        return full["service"], full["name"]
    if link := _SELF_LINK.fullmatch(text):
        return link["service"] or link["host"], link["name"]
    return "", text


def _as_in_storage_api(found: re.Match[str]) -> str:
    bucket = f"b/{found['bucket']}"
    return f"{bucket}/o" if found["objects"] else bucket


def _with_global(name: str) -> str:
    """Complete a name that leaves out that it is global, as Vault permits.

    projects/p/images/i   becomes   projects/p/global/images/i
    firewallPolicies/f    becomes   locations/global/firewallPolicies/f
    """
    if name.startswith("firewallPolicies/"):
        return f"locations/global/{name}"
    return re.sub(r"\A(projects/[^/]+)(/[^/]+/[^/]+)\Z", r"\1/global\2", name)


def _other_version(resource: Resource) -> str:
    for service, types, version in _OTHER_VERSIONS:
        if service == resource.service and re.fullmatch(types, _type_of(resource.name)):
            return version
    return ""


def _segments(name: str) -> list[str]:
    """Split a name. That of an object or a folder in a bucket is one segment, whatever slashes it has."""
    if name.startswith("b/"):
        return name.split("/", maxsplit=3)  # "b/x/o/y/z" gives "b", "x", "o" and "y/z".
    return name.split("/")


def _type_of(name: str) -> str:
    """Return a name without its ids, which are every second segment: `projects/topics` for `projects/p/topics/t`."""
    segments = _segments(name)
    # In Compute Engine, no id follows "global": `projects/p/global/images/i`. A placeholder restores the pairs.
    if len(segments) % 2 and "global" in segments[::2]:
        segments.insert(segments.index("global") + 1, "-")
    return "/".join(segments[::2])
