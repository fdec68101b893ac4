"""The auth method of an application: which one is meant, and whether its configuration lets anybody log in.

`method` is an auth method's whole path, such as "auth/gitlab". `kind` names the application's platform, and `values` are the
user's answers (`platforms.py`). The *reviewer's token* is the one with which the server asks Kubernetes whether a pod's token
is valid. Without one, a pod's token must review itself, which works only if the answer for the audience is `ANY`.
"""

from collections.abc import Mapping
from typing import Any, Final

from conclave.client.applications.api import MOUNTS, Api
from conclave.client.applications.platforms import ANY, CLAIMS, PLATFORMS, REVIEWER_JWT, config_of
from conclave.client.errors import UsageError

NEEDS_REVIEWER: Final = (
    f"{REVIEWER_JWT} is required, because Conclave has no token of its own for this cluster, "
    "and the API server does not let a token with an audience review itself"
)
_NOT_WRITTEN: Final = frozenset({"token_reviewer_jwt_set", "uses_pod_token"})
"""The fields that only a read of a Kubernetes configuration has."""


def method_at(auth_path: str) -> str:
    """Return the whole path of an auth method: "auth/approle"."""
    return "auth/" + auth_path.removeprefix("auth/").rstrip("/")


async def types_of_methods(api: Api) -> dict[str, str]:
    """Return the type of each auth method that the token sees, by its whole path."""
    mounts = (await api.read(MOUNTS, table="auth")).get("auth", {})
    return {method_at(f"auth/{path}"): mount["type"] for path, mount in sorted(mounts.items())}


def default_path(kind: str, types: Mapping[str, str]) -> str:
    """Return the path of a platform's auth method if the user names none.

    Raises:
        UsageError: several methods could be meant, such as those of two clusters.
    """
    # The keys of `CLAIMS` are the CI systems, such as "gitlab". The method at another CI system's own path has the same
    # type, but cannot be meant.
    of_other_systems = {method_at(other) for other in CLAIMS if other != kind}
    method_type = PLATFORMS[kind].method
    paths = []
    for path, found_type in types.items():
        if found_type == method_type and path not in of_other_systems:
            paths.append(path.removeprefix("auth/"))
    if len(paths) > 1:
        raise UsageError(
            f"auth_path is required, because several methods have the type {method_type}: {', '.join(paths)}"
        )
    return kind  # A platform's key is also the proposed path of its auth method.


async def method_writes(
    api: Api, method: str, kind: str, values: Mapping[str, str]
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the writes that would enable and configure the auth method, as bodies by path; and the method's configuration.

    Raises:
        UsageError: the method cannot be used, for example because it exists and trusts another issuer or cluster.
    """
    method_type = PLATFORMS[kind].method
    config = config_of(values)
    # `mounts` has the type of the mount that the path belongs to. It is empty if the method has yet to be enabled.
    found = (await api.read(MOUNTS, path=f"{method}/"))["auth"]
    mounts = {f"auth/{name}": each["type"] for name, each in found.items()}
    if mounts and mounts != {f"{method}/": method_type}:
        raise UsageError("auth_path is in use by another method; choose another")
    writes: dict[str, Any] = {} if mounts else {f"sys/{method}": {"type": method_type}}
    if method_type == "approle":  # It has no configuration.
        return writes, {}
    if mounts and (saved := await api.read(f"{method}/config")):
        return _completion(method, kind, values, saved), saved
    # From here on, the method has no configuration, and gets one.
    if mounts and not await api.is_empty(f"{method}/role/"):
        raise UsageError("auth_path has roles that a configuration would open to logins; choose another")
    if method_type == "kubernetes":
        _check_new_cluster(values)
    return writes | {f"{method}/config": config}, config


def _check_new_cluster(values: Mapping[str, str]) -> None:
    if "kubernetes_host" not in values:
        raise UsageError("kubernetes_host is required, because the auth method is not configured yet")
    # Without a CA, the server itself checks that it runs in a pod.
    if "kubernetes_ca_cert" in values and REVIEWER_JWT not in values and values.get("audience") != ANY:
        raise UsageError(f"{NEEDS_REVIEWER}. If Conclave runs in that cluster, leave out the CA instead")


def _completion(method: str, kind: str, values: Mapping[str, str], saved: Mapping[str, Any]) -> dict[str, Any]:
    """Check a configured method, and return the write of a reviewer's token if it lacks one."""
    if differences(config_of(values), saved):
        raise UsageError("auth_path is configured for another issuer or cluster; choose another")
    if kind != "kubernetes":
        if problem := issuer_problem(saved):
            raise UsageError(f"auth_path admits no job, because {problem}; change that, or choose another")
        return {}
    # A Kubernetes method needs no write if it has a reviewer's token. Otherwise it gets the given one. If none is given,
    # pods' tokens must review themselves, so the audience must be `ANY`, which means no restriction.
    if can_review(saved):
        return {}
    if REVIEWER_JWT in values:
        return {f"{method}/config": cluster_config(saved) | {REVIEWER_JWT: values[REVIEWER_JWT]}}
    if values.get("audience") != ANY:
        raise UsageError(NEEDS_REVIEWER)
    return {}


def differences(config: Mapping[str, str], saved: Mapping[str, Any]) -> list[str]:
    """Return the names of the settings that differ from the saved ones, except the reviewer's token, which cannot be read."""
    names = sorted(config.keys() - {REVIEWER_JWT})
    return [name for name in names if (saved.get(name) or "").strip() != config[name].strip()]


def can_review(config: Mapping[str, Any]) -> bool:
    """Tell whether a Kubernetes method has a token with which it asks the cluster about a pod's token."""
    return bool(config.get("token_reviewer_jwt_set") or config.get("uses_pod_token"))


def cluster_config(saved: Mapping[str, Any]) -> dict[str, Any]:
    """Return the body that keeps a Kubernetes method's settings, except for the reviewer's token."""
    return {name: value for name, value in saved.items() if name not in _NOT_WRITTEN}


def issuer_problem(config: Mapping[str, Any]) -> str:
    """Return why a jwt method rejects every token of a CI system; nothing if it may accept one."""
    issuer = config.get("oidc_discovery_url")
    bound = config.get("bound_issuer")
    if issuer and bound and bound.rstrip("/") != issuer.rstrip("/"):
        return f"the method's bound_issuer is {bound}, and not {issuer}"
    algorithms = config.get("jwt_supported_algs")
    if algorithms and "RS256" not in algorithms:
        return "the method's jwt_supported_algs lacks RS256"
    return ""


def trusted_by(config: Mapping[str, Any]) -> str:
    """Return the cluster or the issuer whose tokens a method accepts; nothing if it has only keys."""
    for name in ("kubernetes_host", "oidc_discovery_url", "bound_issuer", "jwks_url"):
        if config.get(name):
            return str(config[name])
    return ""
