"""Rejects answers that no login can ever match, before they become a role that admits nobody. Pure.

An application, such as a CI job, logs in with a role that is built from the user's *answers*: the input by field name, such
as `repository` or `branch`. `kind` is the platform on which it runs, such as "github-actions". `platforms.py` defines both.

Sources: the claims of GitHub's and GitLab's ID tokens; `git check-ref-format`.
"""

import ipaddress
import re
from collections.abc import Mapping

from conclave.client.applications.platforms import ANY, CLAIMS, PLATFORMS, check_plain, networks_in
from conclave.client.errors import UsageError


def check_answers(kind: str, values: Mapping[str, str]) -> None:
    """Raise a `UsageError` that starts with the name of an answer that is malformed, or can match no login."""
    if "repository" in values:
        check_repository(kind, values["repository"], values.get("issuer", ""))
    check_plain(values)
    if "branch" in values:
        _check_branch(values["branch"])
    if "issuer" in values:
        _check_issuer(kind, values["issuer"])
    for network in networks_in(values.get("networks", "")):
        _check_network(network)
    if values.get("audience") == ANY and kind != "kubernetes":
        raise UsageError(f"audience cannot be {ANY} here, because a role without one rejects every token that has one")


def check_repository(kind: str, repository: str, issuer: str) -> None:
    """Reject an address in the place of a repository's path.

    The address is not silently shortened to its path. It may name another host than the issuer, and at the issuer, the same
    path may belong to a stranger, whom the role would then admit.
    """
    path = _path_in(kind, repository, issuer)
    if path == repository:
        return
    if "/" not in path:
        raise UsageError("repository must have its owner, and no host, such as example/shop")
    problem = f"repository can match no job, because {PLATFORMS[kind].title} names only the path; write {path}"
    raise UsageError(problem)


def _path_in(kind: str, repository: str, issuer: str) -> str:
    """Return the part of a repository's address that the jobs' tokens have.

    Both "git@github.com:example/shop.git" and "https://github.com/example/shop/tree/main" give "example/shop".
    """
    path = re.sub(r"^\w+://", "", repository)
    issuer_start = re.sub(r"^\w+://", "", issuer).rstrip("/") + "/"
    first, _, rest = path.partition("/")
    has_scheme = path != repository
    # The first case is USER@HOST:PATH, as for cloning with SSH. In "git@host:22/example/shop", the colon starts a port.
    if clone := re.fullmatch(r"[\w.-]+@[\w.-]+:(?![0-9]+/)(.*)", path):
        path = clone[1]
    elif issuer and path.lower().startswith(issuer_start.lower()):
        path = path[len(issuer_start) :]
    elif _is_host(kind, first) or has_scheme:
        path = rest
    path = path.strip("/").partition("/-/")[0]  # At GitLab, "example/shop/-/issues" is a page of "example/shop".
    if kind == "github-actions":  # At GitHub, the path is always OWNER/NAME.
        path = "/".join(path.split("/")[:2])
    return re.sub(r"(?i)\.git$", "", path)


def _is_host(kind: str, segment: str) -> bool:
    # An owner at GitHub cannot have a dot in its name. A group at GitLab can, so only the usual names of hosts count there,
    # such as "gitlab.com" and "git.example.com".
    if kind == "github-actions":
        return "." in segment
    return bool(re.fullmatch(r"(www\.)?git(lab|hub)\.com|git(lab)?\.[\w-]+\.[\w.-]+", segment.lower()))


def _check_branch(branch: str) -> None:
    name = branch.removeprefix("refs/heads/")
    if name.startswith("refs/"):
        raise UsageError("branch must be a branch, such as main; for tags or other references, write the role by hand")
    if name in ("", "HEAD") or re.search(r"\.\.|\.lock(/|$)|[./]$", name):
        raise UsageError("branch can match no job, because Git allows no branch with that name")


def _check_issuer(kind: str, issuer: str) -> None:
    address = issuer.rstrip("/").lower()
    for other in CLAIMS.keys() - {kind}:  # the other CI platforms
        if address == PLATFORMS[other].defaults["issuer"]:
            raise UsageError(f"issuer is that of {PLATFORMS[other].title}, whose tokens have other claims")
    if address in ("https://github.com", "https://api.github.com"):
        raise UsageError(f"issuer signs no tokens; GitHub's is {PLATFORMS['github-actions'].defaults['issuer']}")


def _check_network(text: str) -> None:
    try:
        network = ipaddress.ip_network(text, strict=False)
    except ValueError:
        raise UsageError(f"networks must be addresses or ranges, such as 10.0.0.0/24; {text!r} is neither") from None
    if network.is_unspecified or network.is_multicast:
        raise UsageError(f"networks has {text}, from which no login can come; for all networks, write {ANY}")
