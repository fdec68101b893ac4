"""Where an application runs: the questions of its setup, and the role that admits only this application. Pure."""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from conclave.client.errors import UsageError

AUDIENCE: Final = "conclave"
GITHUB_EVENTS: Final = ["push", "schedule", "workflow_dispatch"]
"""Strangers can cause others that run on the default branch, such as `pull_request_target`."""
REVIEWER_JWT: Final = "token_reviewer_jwt"
"""The only answer that is a secret."""


class Platform(NamedTuple):
    title: str
    method: str
    questions: Mapping[str, str]  # their descriptions, by the names of the fields
    defaults: Mapping[str, str] = {}


_JOB: Final = {
    "repository": "The jobs' repository with its owner or groups, such as `example/shop`.",
    "repository_id": "Optional: the repository's number, which a later one of that name would not have.",
    "branch": "Only jobs of this branch can log in. In GitLab, it must be protected.",
    "issuer": "The issuer of the jobs' tokens. Change it if you host the CI system yourself.",
}
_POD: Final = {
    "service_account": "Only pods with this account can log in.",
    "kubernetes_namespace": "The namespace of the service account.",
    "kubernetes_host": "The API server. Skip it, its CA and the reviewer's token if the method is configured.",
    "kubernetes_ca_cert": "The API server's CA, unless Conclave runs in that cluster.",
    REVIEWER_JWT: "A token with the role `system:auth-delegator`, unless Conclave runs in that cluster.",
}
_MACHINE: Final = {"networks": "Optional: allow logins only from these networks, as in `10.0.0.0/24, 10.0.7.0/24`."}
_GITHUB: Final = "https://token.actions.githubusercontent.com"
PLATFORMS: Final = {
    "approle": Platform("AppRole", "approle", _MACHINE),
    "kubernetes": Platform("Kubernetes", "kubernetes", _POD),
    "github-actions": Platform("GitHub Actions", "jwt", _JOB, {"branch": "main", "issuer": _GITHUB}),
    "gitlab": Platform("GitLab", "jwt", _JOB, {"branch": "main", "issuer": "https://gitlab.com"}),
}
"""By the proposed path of their auth method."""
REQUIRED: Final = frozenset({"repository", "branch", "issuer", "service_account", "kubernetes_namespace"})

_PLAIN: Final = (r"\w[\w.-]*(?:/[\w-][\w.-]*)*/?", "a name of letters and digits, with . - _ or / between them")
_KUBERNETES_NAME: Final = (r"[a-z0-9][a-z0-9.-]*", "one name of small letters, digits, dots and dashes")
_ADDRESS: Final = (r"https?://[\w.:\[\]-]+(?:/[\w./-]*)?", "an address such as https://example.com")
_SHAPES: Final = {
    "name": (r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}", "up to 64 letters and digits, with - and _ between them"),
    **dict.fromkeys(("engine", "folder", "namespace", "auth_path", "branch"), _PLAIN),
    **dict.fromkeys(("service_account", "kubernetes_namespace"), _KUBERNETES_NAME),
    **dict.fromkeys(("address", "issuer"), _ADDRESS),
    "repository": (r"[\w.-]+(?:/[\w.-]+)+", "one repository, such as example/shop"),
    "repository_id": (r"[0-9]+", "a number"),
    "networks": (r"(?s).*\w.*", "at least one network, such as 10.0.0.0/24"),
    "ca_certificate": (
        r"(?:-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\n]+-----END CERTIFICATE-----\n*)+",
        "certificates in PEM, and nothing else",
    ),
}


def check_plain(values: Mapping[str, str]) -> None:
    """Reject text that a glob, a shell or a CI system would interpret. Quotes do not stop `*` or `${{ }}`."""
    for name, (pattern, shape) in _SHAPES.items():
        if name in values and not re.fullmatch(pattern, values[name]):
            raise UsageError(f"{name} must be {shape}")


def config_of(values: Mapping[str, str]) -> dict[str, str]:
    """Return the settings of the auth method that the answers have."""
    if "issuer" in values:
        return {"oidc_discovery_url": values["issuer"].rstrip("/")}
    return {name: values[name] for name in ("kubernetes_host", "kubernetes_ca_cert", REVIEWER_JWT) if name in values}


def role_of(kind: str, values: Mapping[str, str]) -> dict[str, Any]:
    """Return the role as a read shows it, so that a repeated setup recognizes it."""
    tokens = {"token_ttl": 3600, "token_max_ttl": 86_400}
    if kind == "approle":
        networks = values.get("networks", "").replace(",", " ").split()
        return tokens | {"bind_secret_id": True, "secret_id_ttl": 30 * 86_400, "secret_id_bound_cidrs": networks}
    if kind == "kubernetes":
        return tokens | {
            "bound_service_account_names": [values["service_account"]],
            "bound_service_account_namespaces": [values["kubernetes_namespace"]],
            "bound_service_account_namespace_selector": "",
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
        "token_ttl": 600,
        "token_max_ttl": 3600,
        "role_type": "jwt",
        "user_claim": name_claim,
        "bound_audiences": [AUDIENCE],
        "bound_claims": {name_claim: values["repository"], **claims},
    }
