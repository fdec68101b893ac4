"""Where an application runs: the questions of its setup, and the role that admits only this application. Pure.

A *platform* is a way in which programs log in, such as Kubernetes or GitLab; `kind` is its key in `PLATFORMS`. Its
*questions* are the fields that the user fills in. The *answers* (`values`) are texts by field name, such as
`{"repository": "example/shop", "branch": "main"}`. They become the *bounds* of a role, the fields that restrict its logins.
"""

import re
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from conclave.client.errors import UsageError

AUDIENCE: Final = "conclave"
ANY: Final = "any"
"""The answer that lifts an optional restriction. An empty answer must not: it may come from an unset shell variable."""
GITHUB_EVENTS: Final = ["push", "schedule", "workflow_dispatch"]
"""The events whose jobs may log in. Strangers can cause other events that run on the default branch, such as
`pull_request_target`."""
REVIEWER_JWT: Final = "token_reviewer_jwt"
"""The field for the token with which the server asks Kubernetes about a pod's token. It is the only secret answer."""


class Platform(NamedTuple):
    title: str
    method: str  # the type of its auth method
    questions: Mapping[str, str]  # their descriptions, by the names of the fields
    defaults: Mapping[str, str] = {}


class JobClaims(NamedTuple):
    """How a CI system's tokens name a job's repository and branch."""

    repository: str
    repository_id: str
    branch_prefix: str  # in the claim `ref`


CLAIMS: Final = {
    "github-actions": JobClaims("repository", "repository_id", "refs/heads/"),
    "gitlab": JobClaims("project_path", "project_id", ""),
}
OTHER_JWT: Final = "jwt"
"""The platform of a hand-written role for other signed tokens."""

_AUDIENCE: Final = (
    f"The audience of the tokens that log in; `{AUDIENCE}` by default. "
    f"In Kubernetes, `{ANY}` also admits a pod's ordinary token, which the injector uses."
)
_JOB: Final = {
    "repository": "The jobs' repository with its owner or groups, such as `example/shop`.",
    "repository_id": "Optional: the repository's number, which a later one of that name would not have.",
    "branch": "Only jobs of this branch can log in. In GitLab, it must be protected.",
    "issuer": "The issuer of the jobs' tokens. Change it if you host the CI system yourself.",
    "audience": _AUDIENCE,
}
_POD: Final = {
    "service_account": "Only pods with this account can log in.",
    "kubernetes_namespace": "The namespace of the service account.",
    "kubernetes_host": "The API server. Skip it, its CA and the reviewer's token if the method is configured.",
    "kubernetes_ca_cert": "The API server's CA, unless Conclave runs in that cluster.",
    REVIEWER_JWT: "A token with the role `system:auth-delegator`, unless Conclave runs in that cluster.",
    "audience": _AUDIENCE,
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


class _Shape(NamedTuple):
    """The form of an answer: a verbose pattern for the whole text, and that pattern in words for the error."""

    pattern: str
    words: str


_PLAIN: Final = _Shape(
    r"\w [\w.-]* (?: / [\w-] [\w.-]* )* /?", "a name of letters and digits, with . - _ or / between them"
)
_NO_DOUBLE_BRACES: Final = r"(?! .* (?: \{\{ | \}\} ) )"
_SEGMENT: Final = r"""
    (?! (?: \.\.? | \+ ) (?: / | $ ) )  # not ".", ".." or "+"
    [^/*]+
"""
_PATH: Final = _Shape(
    rf"{_NO_DOUBLE_BRACES} {_SEGMENT} (?: / {_SEGMENT} )* /?",
    "a path without * or double braces, and with no part that is empty, +, . or ..",
)
_LABEL: Final = r"[a-z0-9] (?: [a-z0-9-]* [a-z0-9] )?"
"""One part of a DNS name, such as `shop-1`."""
_ADDRESS: Final = _Shape(r"https?:// [\w.:\[\]-]+ (?: / [\w./-]* )?", "an address such as https://example.com")
_SHAPES: Final = {
    "name": _Shape(r"\w [\w.@-]{0,127}", "up to 128 letters and digits, with . - _ or @ between them"),
    "engine": _PATH,
    "folder": _PATH,
    "namespace": _PLAIN,
    "auth_path": _PLAIN,
    "branch": _PLAIN,
    "service_account": _Shape(
        rf"(?= .{{1,253}} $ ) {_LABEL} (?: \. {_LABEL} )*",
        "one name of small letters and digits, with dots or dashes between them",
    ),
    "kubernetes_namespace": _Shape(
        rf"(?= .{{1,63}} $ ) {_LABEL}",
        "one name of up to 63 small letters and digits, with dashes between them",
    ),
    "address": _ADDRESS,
    "issuer": _ADDRESS,
    "audience": _Shape(r"\w (?: [\w.:/-]* [\w/] )?", "one name or address, such as conclave"),
    "repository": _Shape(r"(?a) [\w.-]+ (?: / [\w.-]+ )+", "one repository, such as example/shop"),
    "repository_id": _Shape(rf"[1-9] [0-9]* | {ANY}", "a number without leading zeros"),
    "networks": _Shape(r"(?s) .* \w .*", "at least one network, such as 10.0.0.0/24"),
    "ca_certificate": _Shape(
        r"(?: -----BEGIN[ ]CERTIFICATE----- [A-Za-z0-9+/=\n]+ -----END[ ]CERTIFICATE----- \n* )+",
        "certificates in PEM, and nothing else",
    ),
}
"""By the name of the field."""


def check_plain(values: Mapping[str, str]) -> None:
    """Reject an answer that does not have the shape of its field.

    The shapes exclude text that a glob, a shell or a CI system would interpret. Quoting would not be enough, because quotes
    do not stop `*` or `${{ }}`. But the answers `engine` and `folder` may contain quotes and dollar signs. So a caller must
    escape those two answers in a text for the user to paste.
    """
    for name, shape in _SHAPES.items():
        if name in values and not re.fullmatch(shape.pattern, values[name], re.VERBOSE):
            raise UsageError(f"{name} must be {shape.words}")
    for name in ("engine", "folder"):
        if not values.get(name, "").isprintable():
            raise UsageError(f"{name} must not have an invisible character")


def config_of(values: Mapping[str, str]) -> dict[str, str]:
    """Return those answers that configure the auth method instead of the role, as the fields of its `config`."""
    if "issuer" in values:
        return {"oidc_discovery_url": values["issuer"].rstrip("/")}
    return {name: values[name] for name in ("kubernetes_host", "kubernetes_ca_cert", REVIEWER_JWT) if name in values}


def role_of(kind: str, values: Mapping[str, str]) -> dict[str, Any]:
    """Return a new role, in the form in which the server would show it. A repeated setup can then compare the two."""
    role = _unbound_role(kind)
    return role | bounds_of(kind, {"audience": AUDIENCE, **values}, role)


def _unbound_role(kind: str) -> dict[str, Any]:
    tokens = {"token_ttl": 3600, "token_max_ttl": 86_400}
    if kind == "approle":
        return tokens | {"bind_secret_id": True, "secret_id_ttl": 30 * 86_400, "secret_id_bound_cidrs": []}
    if kind == "kubernetes":
        return tokens | {"bound_service_account_namespace_selector": ""}
    claims: dict[str, Any] = {"event_name": GITHUB_EVENTS}
    if kind == "gitlab":
        claims = {"ref_type": "branch", "ref_protected": "true"}
    return {
        "token_ttl": 600,
        "token_max_ttl": 3600,
        "role_type": "jwt",
        "user_claim": CLAIMS[kind].repository,
        "bound_claims": claims,
    }


def bounds_of(kind: str, values: Mapping[str, str], role: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a role that the answers set. The role's other claims stay bound."""
    fields: dict[str, Any] = {}
    if kind == "approle":
        if "networks" in values:
            fields["secret_id_bound_cidrs"] = networks_in(values["networks"])
    elif kind == "kubernetes":
        if "service_account" in values:
            fields["bound_service_account_names"] = [values["service_account"]]
        if "kubernetes_namespace" in values:
            fields["bound_service_account_namespaces"] = [values["kubernetes_namespace"]]
        if "audience" in values:
            fields["audience"] = "" if values["audience"] == ANY else values["audience"]
    else:
        if "audience" in values:
            fields["bound_audiences"] = [values["audience"]]
        if kind in CLAIMS:
            fields["bound_claims"] = _claims_of(CLAIMS[kind], values, role["bound_claims"])
    return fields


def _claims_of(names: JobClaims, values: Mapping[str, str], before: Mapping[str, Any]) -> dict[str, Any]:
    claims = dict(before)
    if "repository" in values:
        claims[names.repository] = values["repository"]
    if "branch" in values:
        claims["ref"] = names.branch_prefix + values["branch"].removeprefix("refs/heads/")
    if values.get("repository_id") == ANY:
        claims.pop(names.repository_id, None)
    elif "repository_id" in values:
        claims[names.repository_id] = values["repository_id"]
    return claims


def networks_in(answer: str) -> list[str]:
    """Return the networks that an answer lists."""
    if answer == ANY:
        return []
    return answer.replace(",", " ").split()


def kind_of(method_type: str, role: Mapping[str, Any]) -> str:
    """Return the platform of a role; `OTHER_JWT` for another issuer's tokens, and "" if people log in with it."""
    if method_type in ("approle", "kubernetes"):
        return method_type
    if role.get("role_type") != "jwt":
        return ""
    claims = role.get("bound_claims") or {}
    for kind, names in CLAIMS.items():
        if names.repository in claims or names.repository_id in claims:
            return kind
    return OTHER_JWT
