"""Phrases for users about an application: who can log in as it, what it may do, and what prevents its logins. Pure.

An *application* is a role of an auth method with which programs log in (`inventory.py`). Its `kind` is its platform:
"approle", "kubernetes", a CI system in `CLAIMS`, or "jwt" for other signed tokens. The last two are roles of a jwt method.
A *grant* is a row of `sys/access/grants`: a level of access to a path.
"""

from collections.abc import Mapping
from typing import Any

from conclave.client.applications.admission import check_repository
from conclave.client.applications.inventory import Application, Grant
from conclave.client.applications.methods import can_review, issuer_problem, trusted_by
from conclave.client.applications.platforms import CLAIMS, PLATFORMS
from conclave.client.errors import UsageError
from conclave.formats.durations import format_short


def who_logs_in(app: Application, config: Mapping[str, Any]) -> str:
    """Return everybody whom a role admits, as the end of a sentence. `config` is that of its auth method."""
    if app.kind == "approle":
        who = _machines(app.role)
    elif app.kind == "kubernetes":
        who = _pods(app.role, trusted_by(config))
    else:
        who = _jobs(app, trusted_by(config))
    if networks := app.role.get("token_bound_cidrs"):
        who += f"; its tokens work only from {_either(networks)}"
    return who


def _machines(role: Mapping[str, Any]) -> str:
    who = "programs with its role ID"
    if role.get("bind_secret_id"):
        who += " and a secret ID"
    return f"{who}, from {_either(role.get('secret_id_bound_cidrs')) or 'any network'}"


def _pods(role: Mapping[str, Any], cluster: str) -> str:
    places = []
    if namespaces := role.get("bound_service_account_namespaces"):
        places.append(_named("namespace", namespaces))
    if selector := role.get("bound_service_account_namespace_selector"):
        places.append(f"namespaces that match {' '.join(selector.split())}")
    who = f"pods with {_named('service account', role['bound_service_account_names'])} in {' or '.join(places)}"
    if cluster:
        who += f" of the cluster {cluster}"
    if audience := role.get("audience"):
        return f"{who}, with a token for the audience {audience}"
    return f"{who}, with a token for any audience"


def _named(noun: str, names: list[str]) -> str:
    if names == ["*"]:
        return f"any {noun}"
    return f"the {noun} {_either(names)}"


def _jobs(app: Application, issuer: str) -> str:
    # Each claim that gets words of its own is removed from this copy. The rest are listed as conditions at the end.
    claims = dict(app.role.get("bound_claims") or {})
    who = "programs"
    if names := CLAIMS.get(app.kind):  # what this CI system calls its claims
        who = f"jobs of {_either(claims.pop(names.repository, None)) or 'the repository'}"
        if number := claims.pop(names.repository_id, None):
            who += f" with the id {_either(number)}"
        who += _pop_branch(claims)
        if events := claims.pop("event_name", None):
            who += f", started by {_either(events)}"
    who += ", with a token"
    if issuer:
        who += f" from {issuer}"
    if audiences := app.role.get("bound_audiences"):
        who += f" for the audience {_either(audiences)}"
    conditions = [f"{name} is {_either(value)}" for name, value in sorted(claims.items())]
    if subject := app.role.get("bound_subject"):
        conditions.append(f"sub is {subject}")
    if conditions:
        who += f", if {' and '.join(conditions)}"
    return who


def _pop_branch(claims: dict[str, Any]) -> str:
    """Take the claims about one branch out of `claims`, and return them in words."""
    # A role names a branch as `ref: "main"` with `ref_type: "branch"`, or as `ref: "refs/heads/main"`. Any other `ref`
    # may be a tag, and stays in `claims`.
    ref = claims.get("ref")
    if not isinstance(ref, str):
        return ""
    if claims.get("ref_type") == "branch":
        del claims["ref_type"]
    elif not ref.startswith("refs/heads/"):
        return ""
    del claims["ref"]
    noun = "branch"
    if claims.get("ref_protected") == "true":
        del claims["ref_protected"]
        noun = "protected branch"
    return f" on the {noun} {ref.removeprefix('refs/heads/')}"


def _either(value: Any) -> str:
    if isinstance(value, list):
        return " or ".join(map(str, value))
    return "" if value is None else str(value)


def permission(grant: Grant) -> str:
    """Return a grant as a verb with its object: "read secret/shop/"."""
    text = f"{grant['level']} {grant['path']}"
    if grant["approval"]:
        text += f" with an approval by {grant['approval']}"
    if grant["expire_time"]:
        whole_seconds = grant["expire_time"][: len("2026-01-31T12:00:00")]
        text += f" until {whole_seconds}Z"
    if grant["kind"] == "group":
        text += f", as a member of {grant['name']}"
    return text


def token_lifetime(role: Mapping[str, Any]) -> str:
    """Return how long a role's tokens last, as the end of a sentence about them."""
    if period := role.get("token_period"):
        return f"last {format_short(period)}, and can be renewed again and again"
    text = "last as long as the auth method allows"
    if ttl := role.get("token_ttl"):
        text = f"last {format_short(ttl)}"
    if longest := role.get("token_max_ttl"):
        text += f", and can be renewed up to {format_short(longest)}"
    return text


def obstacle(app: Application, config: Mapping[str, Any]) -> str:
    """Return why nobody can log in with an existing role; nothing if somebody may."""
    if app.kind == "approle":
        return ""
    if not config:
        return f"{app.method}/ is not configured"
    if app.kind == "kubernetes":
        if app.role.get("audience") and not can_review(config):
            return f"{app.method}/ has no reviewer's token; give it one with -token-reviewer-jwt"
        return ""
    if app.kind not in CLAIMS:
        return ""
    repository = app.role["bound_claims"].get(CLAIMS[app.kind].repository)
    if isinstance(repository, str) and "*" not in repository:
        try:
            check_repository(app.kind, repository, trusted_by(config))
        except UsageError:
            return f"{PLATFORMS[app.kind].title} names no repository {repository}; correct it with -repository"
    return issuer_problem(config)
