"""Issuers at which anybody can get a token, and the roles that would admit all of these strangers. Pure.

GitHub Actions, for example, signs a token for every repository's jobs. So a role that only checks the signature admits
everybody. An audience is no protection there, because a CI job chooses its own, and anybody can open a login page. The role
must *bind the owner*: demand a subject or a claim that only the issuer's one customer can have, such as `repo:acme/*`.

A role with `allows_strangers` is not checked. Neither is one with None there, which is imported or older than that field.
"""

import re
from collections.abc import Iterable
from typing import Final

from conclave.methods.jwt.claims import as_list
from conclave.methods.jwt.roles import Role
from conclave.methods.jwt.settings import Config
from conclave.sdk import InvalidRequest

_WHOLLY_PUBLIC: Final = (
    "accounts.google.com",
    "agent.buildkite.com",
    "api.pulumi.com",
    "app.eu.terraform.io",
    "app.terraform.io",
    "appleid.apple.com",
    "codeberg.org",
    "discord.com",
    "github.com",
    "gitlab.com",
    "id.twitch.tv",
    "login.live.com",
    "login.microsoftonline.com/9188040d-6c67-4c5b-b112-36a304b66dad",  # personal accounts
    "login.microsoftonline.com/common",
    "login.microsoftonline.com/consumers",
    "login.microsoftonline.com/organizations",
    "login.salesforce.com",
    "oauth2.sigstore.dev",
    "slack.com",
    "www.facebook.com",
    "www.googleapis.com/oauth2",
    "www.linkedin.com",
)
"""Issuers that are public with every address below them, such as that of their keys."""
_PUBLIC_AT_ROOT: Final = ("oidc.circleci.com", "oidc.vercel.com", "token.actions.githubusercontent.com")
"""Issuers that are public only at their root. At a path below, each customer can have an issuer of its own."""
_ADDRESS: Final = re.compile(r"(?:https?://)?(?P<host>[^/:]*?)\.?(?::443)?(?P<path>/.*)?")

_ANYBODYS_CLAIMS: Final = frozenset(
    {
        *("azp", "run_attempt", "run_number"),
        *("aud", "iss", "email_verified", "name", "given_name", "family_name", "locale"),
        *("ref", "ref_type", "ref_protected", "ref_path", "base_ref", "head_ref", "sha", "build_branch"),
        *("environment", "environment_protected", "deployment_tier", "runner_environment"),
        *("event_name", "pipeline_source", "workflow", "pipeline_slug", "step_key"),
        *("repository_visibility", "project_visibility", "user_access_level"),
        *("terraform_project_name", "terraform_workspace_name", "terraform_run_phase"),
    }
)
"""A stranger can give these any value, for example by naming a branch `main`."""
# In the first line, the optional group takes the host, and never gives it back (`?+`). Otherwise the host would pass for
# the customer's name in `gitlab.com/*`. The look-ahead rejects other starts that name no customer, as in `refs/heads/*`.
_AFTER_OWNER: Final = re.compile(
    r"(?:https://[^/*]+/|gitlab\.com/)?+(?!https?:|ref:|refs/)[^*/]+/.*"
    r"|(?:organization|owner|repository_owner|repository_owner_id|repository_id|pulumi:deploy:org):[^*/:]+:.*"
)
"""A glob whose wildcards follow the customer's whole name, so that it matches no other customer.

The first line is for a name that ends with a slash: `repo:acme/*`, or `https://github.com/acme/*`. The second is for one that
ends with a colon: `organization:acme:*`. `repo:acme*` does not match, because a stranger can register `acme2`."""
_BEFORE_DOMAIN: Final = re.compile(r"(?:[^/:]*@(?:\*\.)?|\*\.)((?:[\w-]+\.)+[a-z][\w-]*)")
"""A glob whose wildcards precede a fixed domain: `*@example.com`, or `*.example.com`. Group 1 is the domain."""
_SHARED_DOMAINS: Final = re.compile(
    r"(?:gmail|googlemail|hotmail|icloud|live|outlook|protonmail|yahoo)\.com|proton\.me|gmx\.\w+|git(?:hub|lab)\.io"
    r"|(?:iam\.|developer\.|appspot\.)?gserviceaccount\.com"
)
"""Domains in which anybody can get a name, so that `*@gmail.com` keeps no stranger out."""


def binds_owner(role: Role) -> bool:
    """Whether a role demands a subject or a claim that a stranger cannot have."""
    if role.bound_subject:
        return True
    for name, allowed in role.bound_claims.items():
        matches_other_owners = role.has_globs and not all(map(_fixes_owner, as_list(allowed)))
        is_anybodys_claim = name.removeprefix("/") in _ANYBODYS_CLAIMS  # A JSON pointer starts with a slash.
        if not is_anybodys_claim and not matches_other_owners:
            return True
    return False


def _fixes_owner(glob: str) -> bool:
    """Whether all values that match a glob belong to one customer."""
    if "*" not in glob or _AFTER_OWNER.fullmatch(glob):
        return True
    found = _BEFORE_DOMAIN.fullmatch(glob.lower())
    return found is not None and not _SHARED_DOMAINS.fullmatch(found[1])


def open_issuer(config: Config | None, role: Role) -> str:
    """Return the public issuer all of whose accounts a role admits; empty if there is none."""
    if binds_owner(role):
        return ""
    # The first of these that is set names the accepted issuers: `bound_issuer`, a bound claim `iss`, the providers.
    if config and config.bound_issuer:
        return _first_public([config.bound_issuer])
    if "iss" in role.bound_claims:
        return _first_public(as_list(role.bound_claims["iss"]))
    return _first_public(each.address for each in config.providers) if config else ""


def check_role(config: Config | None, role: Role) -> None:
    """Raise `InvalidRequest` if a role would admit strangers, although its `allows_strangers` is False."""
    if role.allows_strangers is not False:
        return
    if issuer := open_issuer(config, role):
        raise _refusal(issuer)


def check_login(config: Config, role: Role, issuer: object) -> None:
    """Like `check_role`, at a login; `issuer` is the claim `iss` of its token.

    The check at the role's write is not enough. The configuration may have changed since then. Or it has only public keys,
    so that the token alone names the issuer.
    """
    if role.allows_strangers is not False or binds_owner(role):
        return
    if public := _first_public([issuer]) or open_issuer(config, role):
        raise _refusal(public)


def _first_public(addresses: Iterable[object]) -> str:
    """Return the first public issuer that one of the addresses belongs to; empty if there is none."""
    for address in addresses:
        parts = _ADDRESS.fullmatch(str(address).strip().lower())
        if parts is None:
            continue
        host = parts["host"]
        path = (parts["path"] or "").rstrip("/") + "/"
        if host in _PUBLIC_AT_ROOT and (path == "/" or path.startswith("/.well-known/")):
            return host
        for public in _WHOLLY_PUBLIC:
            if (host + path).startswith(f"{public}/"):
                return public
    return ""


def _refusal(issuer: str) -> InvalidRequest:
    return InvalidRequest(
        f"anybody can get a token from {issuer}, so the role needs bound_subject, or bound_claims that name your "
        "repository, organization or domain; to admit everybody, set allow_strangers=true"
    )
