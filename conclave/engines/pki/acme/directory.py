"""ACME directories: the role and the issuer behind a URL, and whether the settings allow them.

A *directory* is the URL at which an ACME client starts. A mount has many, because the path may name an issuer, a role, or
both: `acme/`, `roles/web/acme/`, `issuer/ca/roles/web/acme/`. One without a role is a *default* directory. A directory is
*closed* if the settings at `config/acme` do not allow it. It then returns 403 instead of Vault's 500, because clients
repeat a 500.

Source: Vault's API page "PKI secrets engine", section "ACME directories".
"""

from typing import Any, NamedTuple

from conclave.engines.pki.acme import authority
from conclave.engines.pki.acme.problems import Problem, reported_as
from conclave.engines.pki.acme.settings import ALL, Settings, load
from conclave.engines.pki.store.catalog import catalog_of
from conclave.sdk import Context


class Directory(NamedTuple):
    """An open directory. Its path is relative to the mount: "roles/web/acme/"."""

    path: str
    mount_url: str
    settings: Settings
    policy: authority.IssuancePolicy

    def url(self, resource: str) -> str:
        """Return the URL of a resource, such as "new-order"."""
        return self.mount_url + self.path + resource

    def document(self) -> dict[str, Any]:
        """Return the directory object (RFC 8555, section 7.1.1)."""
        return {
            "keyChange": self.url("key-change"),
            "meta": {"externalAccountRequired": self.settings.requires_binding},
            "newAccount": self.url("new-account"),
            "newNonce": self.url("new-nonce"),
            "newOrder": self.url("new-order"),
            "revokeCert": self.url("revoke-cert"),
        }


def path_of(issuer_ref: str, role: str) -> str:
    """Return the path of a directory; both names may be empty."""
    issuer_part = f"issuer/{issuer_ref}/" if issuer_ref else ""
    role_part = f"roles/{role}/" if role else ""
    return f"{issuer_part}{role_part}acme/"


def find(ctx: Context, issuer_ref: str, role_name: str) -> Directory:
    """Return the directory for the names in a URL.

    Raises:
        Problem: it does not exist, or is closed.
    """
    settings = load(ctx)
    if not settings.enabled:
        raise Problem("malformed", "ACME is disabled on this mount; see config/acme", status=404)
    if not role_name and settings.default_directory_policy == "forbid":
        raise _closed("default directory")
    if role_name and not settings.allows_role(role_name):
        raise _closed("specified role")
    with reported_as("malformed"):  # This turns an `InvalidRequest` into a `Problem`, which is ACME's form of an error.
        name = role_name or settings.default_role  # It is empty under the policy `sign-verbatim`.
        role = authority.role_named(ctx, name) if name else authority.ANY_NAME
        issuer = catalog_of(ctx.storage).signer(issuer_ref or role.issuer_ref)
        url = authority.mount_url(ctx)
    allowed_ids = (authority.issuer_id(ctx, each) for each in settings.allowed_issuers)
    # `allowed_issuers` restricts only an issuer that the URL names, not that of the role.
    if issuer_ref and settings.allowed_issuers != ALL and issuer.id not in allowed_ids:
        raise _closed("specified issuer")
    policy = authority.IssuancePolicy(
        role, issuer, max_ttl_seconds=settings.max_ttl, keeps_usages=settings.allow_role_ext_key_usage, role_name=name
    )
    return Directory(path_of(issuer_ref, role_name), url, settings, policy)


def _closed(what: str) -> Problem:
    return Problem("unauthorized", f"{what} not allowed by ACME policy", status=403)
