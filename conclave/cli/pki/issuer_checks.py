"""Health checks of a mount's issuers, certificates and roles. Each function has the name of its check.

A check gets the `Mount` and its own options, and yields findings (`findings.py`). An *endpoint* is an API path within the
mount, such as `issuer/ID`. `Mount.read` raises `Unreadable` if the endpoint is missing or denied; `Mount.find` raises it only
for a denial.

Source: Vault's page on `pki health-check`; statuses and endpoints measured with a real client.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from cryptography import x509

from conclave.cli.pki.findings import Finding, Findings, Mount, Options, Status, Unreadable, severity, thresholds
from conclave.cli.pki.issuers import has_signed, is_authority, parse_certificate
from conclave.client.errors import Rejected


def ca_validity_period(mount: Mount, options: Options) -> Findings:
    """Find issuers that expire soon."""
    for endpoint, certificate in mount.issuers.items():
        end = certificate.not_valid_after_utc
        limits = thresholds(options, "root_expiry" if endpoint in mount.roots else "intermediate_expiry")
        remaining = end - mount.now
        status = next((status for status, limit in limits if remaining < limit), Status.OK)  # The worst limit is first.
        advice = "" if status is Status.OK else " Replace it with a new issuer."
        yield Finding(status, endpoint, f"The issuer is valid until {end:%Y-%m-%d}.{advice}")


def crl_validity_period(mount: Mount, options: Options) -> Findings:
    """Find revocation lists near the end of their validity."""
    is_disabled = False
    try:
        is_disabled = bool(mount.read("config/crl").get("disable"))
    except Unreadable as error:
        yield error.finding  # The check goes on, because the CRLs themselves can be read without a token.
    for endpoint in mount.issuers:
        with suppress(Unreadable):  # Other checks report an unreadable issuer.
            if mount.read(endpoint).get("crl_overdue"):
                yield Finding(
                    Status.CRITICAL, endpoint, "A new CRL is due. Check the holder and the grant of its external key."
                )
    for suffix, option in (("crl", "crl_expiry_pct_critical"), ("crl/delta", "delta_crl_expiry_pct_critical")):
        for endpoint in (f"{issuer}/{suffix}" for issuer in mount.issuers):
            crl = _crl(mount, endpoint)
            if crl is None or crl.next_update_utc is None:
                continue
            start = crl.last_update_utc
            end = crl.next_update_utc
            validity = f"The CRL is valid from {start:%Y-%m-%d} to {end:%Y-%m-%d}."
            elapsed_seconds = (mount.now - start).total_seconds()
            valid_seconds = (end - start).total_seconds()
            critical_percent = options[option]  # of the validity
            if elapsed_seconds * 100 < valid_seconds * critical_percent:
                yield Finding(Status.OK, endpoint, validity)
            elif is_disabled:
                yield Finding(Status.INFORMATIONAL, endpoint, f"{validity} CRLs are disabled on this mount.")
            else:
                yield Finding(Status.CRITICAL, endpoint, f"{validity} Its renewal is late; read crl/rotate.")


def _crl(mount: Mount, endpoint: str) -> x509.CertificateRevocationList | None:
    try:
        return x509.load_pem_x509_crl(str(mount.find(endpoint).get("crl")).encode())
    except Rejected, ValueError:  # An issuer without a key has no list.
        return None


def hardware_backed_root(mount: Mount, _: Options) -> Findings:
    """Find roots whose key is stored in the mount."""
    for endpoint in mount.roots:
        key_id = mount.read(endpoint).get("key_id")
        key = mount.read(f"key/{key_id}") if key_id else {}
        if key_id and not key.get("managed_key_id") and key.get("key_type") != "external-key":
            yield Finding(
                Status.INFORMATIONAL, endpoint, "The root's key is in the mount. Keep it offline or in an HSM."
            )
        else:
            yield Finding(Status.OK, endpoint, "The root's key is not stored in the mount.")


def root_issued_leaves(mount: Mount, options: Options) -> Findings:
    """Find roots that have signed a leaf, in a sample of the certificates."""
    serial_by_root: dict[str, str] = {}
    for serial in mount.names("certs")[: options["certs_to_fetch"]]:
        pem = mount.find(f"cert/{serial}").get("certificate")
        if not pem:
            continue
        certificate = parse_certificate(pem)
        if is_authority(certificate):
            continue
        for endpoint, root in mount.roots.items():
            if has_signed(root, certificate):
                serial_by_root[endpoint] = serial
    for endpoint, serial in serial_by_root.items():
        yield Finding(Status.WARNING, endpoint, f"This root has signed the leaf {serial}. Use an intermediate.")
    if not serial_by_root:
        yield Finding(Status.OK, "certs", "No root has signed one of the examined leaves.")


def too_many_certs(mount: Mount, options: Options) -> Findings:
    """Count the stored certificates."""
    count = len(mount.names("certs"))
    status = severity(count, options, "count")
    advice = "" if status is Status.OK else " Run tidy, or set no_store in roles."
    yield Finding(status, "certs", f"Stored certificates: {count}.{advice}")


def role_allows_localhost(mount: Mount, options: Options) -> Findings:
    """Find roles that allow localhost besides their domains."""
    message = "The role allows localhost besides its allowed_domains. Set allow_localhost=false."
    return _roles(mount, options, lambda role: role.get("allow_localhost") and role.get("allowed_domains"), message)


def role_allows_glob_wildcards(mount: Mount, options: Options) -> Findings:
    """Find roles whose globs also match wildcard names."""

    def is_affected(role: Mapping[str, Any]) -> object:
        has_globs = any("*" in domain for domain in role.get("allowed_domains") or [])
        return has_globs and role.get("allow_glob_domains") and role.get("allow_wildcard_certificates")

    message = "The role allows globs and wildcards, so its globs match wildcard names. Split it into two roles."
    return _roles(mount, options, is_affected, message)


def role_no_store_false(mount: Mount, options: Options) -> Findings:
    """Find roles that store every certificate. That matters less if CRLs are rebuilt on a schedule."""
    message = "The role stores every certificate. Consider short lifetimes and no_store=true, except for ACME."
    for finding in _roles(mount, options, lambda role: not role.get("no_store"), message):
        is_minor = finding.status is Status.WARNING and mount.read("config/crl").get("auto_rebuild")
        yield finding._replace(status=Status.INFORMATIONAL) if is_minor else finding


def _roles(
    mount: Mount, options: Options, is_affected: Callable[[Mapping[str, Any]], object], message: str
) -> Findings:
    """Yield a warning for each affected role, except those that the option `allowed_roles` exempts."""
    names = mount.names("roles")
    found = []
    for endpoint in (f"roles/{name}" for name in names if name not in options["allowed_roles"]):
        try:
            if is_affected(mount.read(endpoint)):
                found.append(Finding(Status.WARNING, endpoint, message))
        except Unreadable as error:
            found.append(error.finding)
    yield from found
    if names and not found:
        yield Finding(Status.OK, "roles", "No role is affected.")
