"""Health checks of a mount's settings: audit, headers, tidy and ACME. Each function has the name of its check.

`findings.py` defines the types of a check. `mount.tuning` is the endpoint with the mount's settings, `sys/mounts/PATH/tune`.
`severity(value, options, "last_run")` compares a value with the options `last_run_warning`, `last_run_critical` and so on.

Source: Vault's page on `pki health-check`; statuses and endpoints measured with a real client.
"""

import datetime as dt
from typing import Final

from conclave.cli.pki.findings import Finding, Findings, Mount, Options, Status, severity
from conclave.client.errors import CommandError
from conclave.formats.durations import parse_strict_duration_ns

_PUBLIC_FIELDS: Final = {
    "audit_non_hmac_request_keys": (
        "csr", "certificate", "issuer_ref", "common_name", "alt_names", "other_sans", "ip_sans", "uri_sans", "ttl",
        "not_after", "serial_number", "key_type", "private_key_format", "managed_key_name", "managed_key_id", "ou",
        "organization", "country", "locality", "province", "street_address", "postal_code", "permitted_dns_domains",
        "policy_identifiers", "ext_key_usage_oids",
    ),
    "audit_non_hmac_response_keys": ("certificate", "issuing_ca", "serial_number", "error", "ca_chain"),
}  # fmt: skip
"""The fields that an audit log should show, by the mount's setting that exempts them from hashing."""
_SECRET_FIELDS: Final = ("private_key", "pem_bundle")


def audit_visibility(mount: Mount, options: Options) -> Findings:
    """Find public fields that the audit log hides, and secret ones that it shows."""
    found = []
    ignored = options["ignored_parameters"]
    for setting, public in _PUBLIC_FIELDS.items():
        shown = mount.read(mount.tuning).get(setting) or []
        for name in public:
            if name not in shown and name not in ignored:
                message = f"The audit log hides the public field {name}. Add it to {setting}."
                found.append(Finding(Status.INFORMATIONAL, mount.tuning, message))
        for name in _SECRET_FIELDS:
            if name in shown and name not in ignored:
                message = f"The audit log shows the secret {name}. Remove it from {setting}."
                found.append(Finding(Status.WARNING, mount.tuning, message))
    yield from found or [Finding(Status.OK, mount.tuning, "The audit log shows public fields and hides secret ones.")]


def allow_if_modified_since(mount: Mount, _: Options) -> Findings:
    """Check that clients can skip the download of unchanged certificates and lists."""
    advice = _missing_headers(mount, "passthrough_request_headers", "If-Modified-Since")
    advice += _missing_headers(mount, "allowed_response_headers", "Last-Modified")
    if advice:
        yield Finding(Status.INFORMATIONAL, mount.tuning, f"Clients must download unchanged CRLs again.{advice}")
    else:
        yield Finding(Status.OK, mount.tuning, "The mount allows If-Modified-Since and Last-Modified.")


def _missing_headers(mount: Mount, setting: str, *needed: str) -> str:
    """Return the advice to add the headers that a setting lacks, with a leading space; empty if it has them all."""
    allowed = {name.lower() for name in mount.read(mount.tuning).get(setting) or []}
    missing = ", ".join(name for name in needed if name.lower() not in allowed)
    return f" Add {missing} to {setting}." if missing else ""


def enable_auto_tidy(mount: Mount, options: Options) -> Findings:
    """Check that tidy runs automatically, often enough and fast enough."""
    endpoint = "config/auto-tidy"
    config = mount.read(endpoint)
    if not config.get("enabled"):
        yield Finding(Status.INFORMATIONAL, endpoint, "Auto-tidy is disabled. Enable it to remove expired records.")
        return
    found = []
    for name in ("interval_duration", "pause_duration"):
        status = severity(duration(config.get(name) or 0), options, name)
        if status is not Status.OK:
            found.append(Finding(status, endpoint, f"The {name} of {config.get(name)} is too long."))
    yield from found or [Finding(Status.OK, endpoint, "Auto-tidy is enabled.")]


def duration(value: object) -> dt.timedelta:
    """Parse seconds, or a string like "30d".

    Raises:
        ValueError: it is neither.
    """
    return dt.timedelta(microseconds=parse_strict_duration_ns(str(value)) // 1000)


def tidy_last_run(mount: Mount, options: Options) -> Findings:
    """Check that tidy has run recently."""
    finished = mount.read("tidy-status").get("time_finished")
    if not finished:
        yield Finding(Status.CRITICAL, "tidy-status", "No run of tidy has finished. Run it, and enable auto-tidy.")
        return
    status = severity(mount.now - dt.datetime.fromisoformat(finished), options, "last_run")
    advice = "" if status is Status.OK else " Run it, and check config/auto-tidy."
    yield Finding(status, "tidy-status", f"The last run of tidy finished at {finished}.{advice}")


def enable_acme_issuance(mount: Mount, _: Options) -> Findings:
    """Check that a mount with an intermediate offers ACME at an address that works."""
    if mount.read("config/acme").get("enabled"):
        yield _acme_address(mount, str(mount.read("config/cluster").get("path")))
    elif mount.issuers == mount.roots:
        yield Finding(Status.NOT_APPLICABLE, "config/acme", "The mount has only roots, so it needs no ACME.")
    else:
        yield Finding(Status.INFORMATIONAL, "config/acme", "Enable ACME, so that clients can renew automatically.")


def _acme_address(mount: Mount, url: str) -> Finding:
    address, _, path = url.rstrip("/").partition("/v1/")
    if not address.startswith("https://") or not path:
        return Finding(Status.WARNING, "config/cluster", f"For ACME, path should be https://HOST/v1/{mount.path}.")
    # The address comes from the server, so it gets none of the user's credentials.
    anonymous = mount.client.replaced(address=address, token="", namespace="", headers=(), mfa=(), unlock_key="")
    try:
        anonymous.request("GET", f"{path}/acme/directory")
    except CommandError as error:
        reason = " ".join(str(error).split())
        return Finding(Status.WARNING, "config/cluster", f"The default ACME directory cannot be read: {reason}")
    return Finding(Status.OK, "config/cluster", "ACME is enabled, and its directory responds.")


def allow_acme_headers(mount: Mount, _: Options) -> Findings:
    """Check that the mount may send the headers of ACME."""
    if not mount.read("config/acme").get("enabled"):
        yield Finding(Status.NOT_APPLICABLE, "config/acme", "ACME is disabled.")
    elif advice := _missing_headers(mount, "allowed_response_headers", "Replay-Nonce", "Link", "Location"):
        yield Finding(Status.WARNING, mount.tuning, f"ACME clients will fail.{advice}")
    else:
        yield Finding(Status.OK, mount.tuning, "The mount allows the headers of ACME.")
