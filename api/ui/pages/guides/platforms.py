"""Where an application runs: the questions of its setup, and the role that admits only this application. Pure."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.descriptions import Field

AUDIENCE: Final = "conclave"
GITHUB_EVENTS: Final = ("push", "schedule", "workflow_dispatch")
"""Strangers can cause others that run on the default branch, such as `pull_request_target`."""


class Platform(NamedTuple):
    title: str
    method: str
    fields: tuple[Field, ...]
    issuer: str = ""


_JOB: Final = (
    Field("repository", description="With its owner or groups, such as `example/shop`.", is_required=True),
    Field("repository_id", description="Optional: its number, which a later repository of that name would not have."),
    Field("branch", description="Only its jobs can log in. In GitLab, it must be protected.", is_required=True),
    Field("issuer", description="Change it if you host the CI system yourself.", is_required=True),
)
_POD: Final = (
    Field("service_account", description="Only pods with this account can log in.", is_required=True),
    Field("kubernetes_namespace", description="That of the service account.", is_required=True),
    Field("kubernetes_host", description="The API server. Skip this and the next two if the method is configured."),
    Field("kubernetes_ca_cert", description="The API server's CA, unless Conclave runs in that cluster."),
    Field(
        "token_reviewer_jwt",
        description="A token with the role `system:auth-delegator`, unless Conclave runs in that cluster.",
        is_confidential=True,
    ),
)
_NETWORKS: Final = Field("networks", "array", "string", "Optional: allow logins only from these, as in `10.0.0.0/24`.")
PLATFORMS: Final = {
    "approle": Platform("AppRole", "approle", (_NETWORKS,)),
    "kubernetes": Platform("Kubernetes", "kubernetes", _POD),
    "github-actions": Platform("GitHub Actions", "jwt", _JOB, "https://token.actions.githubusercontent.com"),
    "gitlab": Platform("GitLab", "jwt", _JOB, "https://gitlab.com"),
}
"""By the proposed path of their auth method."""

_PLAIN: Final = (r"\w[\w.-]*(?:/[\w.-]+)*/?", "a name of letters and digits, with . - _ or / between them")
_KUBERNETES_NAME: Final = (r"[a-z0-9][a-z0-9.-]*", "one name of small letters, digits, dots and dashes")
_ADDRESS: Final = (r"https?://[\w.:\[\]-]+(?:/[\w./-]*)?", "an address such as https://example.com")
_SHAPES: Final = {
    **dict.fromkeys(("engine", "namespace", "auth_path", "branch"), _PLAIN),
    **dict.fromkeys(("service_account", "kubernetes_namespace"), _KUBERNETES_NAME),
    **dict.fromkeys(("address", "issuer"), _ADDRESS),
    "repository": (r"[\w.-]+(?:/[\w.-]+)+", "one repository, such as example/shop"),
    "repository_id": (r"[0-9]+", "a number"),
    "ca_certificate": (
        r"(?:-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\n]+-----END CERTIFICATE-----\n*)+",
        "certificates in PEM, and nothing else",
    ),
}


def check_plain(values: Mapping[str, Any]) -> None:
    """Reject text that a glob, a shell or a CI system would interpret. Quotes do not stop `*` or `${{ }}`."""
    for name, (pattern, shape) in _SHAPES.items():
        if values.get(name) and not re.fullmatch(pattern, values[name]):
            raise InvalidRequest(f"{name} must be {shape}")


def config_of(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of the auth method that the form has."""
    if "issuer" in values:
        return {"oidc_discovery_url": values["issuer"].rstrip("/")}
    names = ("kubernetes_host", "kubernetes_ca_cert", "token_reviewer_jwt")
    return {name: values[name] for name in names if name in values}


def role_of(kind: str, policy: str, values: Mapping[str, Any]) -> dict[str, Any]:
    tokens = {"token_policies": policy, "token_ttl": "1h", "token_max_ttl": "24h"}
    if kind == "approle":
        networks = {"secret_id_bound_cidrs": ",".join(values["networks"])} if values.get("networks") else {}
        return tokens | {"secret_id_ttl": "720h"} | networks
    if kind == "kubernetes":
        return tokens | {
            "bound_service_account_names": values["service_account"],
            "bound_service_account_namespaces": values["kubernetes_namespace"],
            "audience": AUDIENCE,
        }
    branch = values["branch"].removeprefix("refs/heads/")
    if kind == "gitlab":
        name_claim, id_claim = "project_path", "project_id"
        claims: dict[str, Any] = {"ref": branch, "ref_type": "branch", "ref_protected": "true"}
    else:
        name_claim, id_claim = "repository", "repository_id"
        claims = {"ref": f"refs/heads/{branch}", "event_name": GITHUB_EVENTS}
    if values.get("repository_id"):
        claims[id_claim] = values["repository_id"]
    return {
        **tokens,
        "token_ttl": "10m",
        "token_max_ttl": "1h",
        "role_type": "jwt",
        "user_claim": name_claim,
        "bound_audiences": AUDIENCE,
        "bound_claims": {name_claim: values["repository"], **claims},
    }
