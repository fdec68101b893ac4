"""The checks of `pki health-check` with their default settings, the user's configuration, and a run of all checks.

A check is a function that examines a pki mount through the API, and yields findings (`findings.py`). The function's name is
also the check's name in the report, and in the configuration: `{"too_many_certs": {"count_warning": 1000}}`.

Source: Vault's page on `pki health-check`; the defaults are those that a real client lists.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from conclave.cli.pki import issuer_checks, mount_checks
from conclave.cli.pki.findings import Finding, Findings, Mount, Options, Unreadable
from conclave.client.errors import CommandError, UsageError

type Check = Callable[[Mount, Options], Findings]

CHECKS: Final[dict[Check, dict[str, Any]]] = {
    issuer_checks.ca_validity_period: {
        "root_expiry_critical": "180d",
        "root_expiry_warning": "365d",
        "root_expiry_informational": "730d",
        "intermediate_expiry_critical": "30d",
        "intermediate_expiry_warning": "60d",
        "intermediate_expiry_informational": "180d",
    },
    issuer_checks.crl_validity_period: {"crl_expiry_pct_critical": "95", "delta_crl_expiry_pct_critical": "95"},
    issuer_checks.hardware_backed_root: {"enabled": False},
    issuer_checks.root_issued_leaves: {"certs_to_fetch": 100},
    issuer_checks.role_allows_localhost: {"allowed_roles": []},
    issuer_checks.role_allows_glob_wildcards: {"allowed_roles": []},
    issuer_checks.role_no_store_false: {"allowed_roles": []},
    mount_checks.audit_visibility: {"ignored_parameters": []},
    mount_checks.allow_if_modified_since: {},
    mount_checks.enable_auto_tidy: {
        "interval_duration_critical": "7d",
        "interval_duration_warning": "2d",
        "pause_duration_critical": "1s",
        "pause_duration_warning": "200ms",
    },
    mount_checks.tidy_last_run: {"last_run_critical": "7d", "last_run_warning": "2d"},
    issuer_checks.too_many_certs: {"count_critical": 250_000, "count_warning": 50_000},
    mount_checks.enable_acme_issuance: {},
    mount_checks.allow_acme_headers: {},
}
"""In the order of the report. A default decides the type of its setting: a boolean, a list, a number if it has only digits,
and otherwise a duration."""
DEFAULTS: Final = {check.__name__: defaults for check, defaults in CHECKS.items()}


def configured(config: object, *, is_default_enabled: bool) -> dict[Check, Options]:
    """Return the enabled checks with their settings.

    Args:
        config: the user's configuration, as decoded JSON.
        is_default_enabled: whether a check runs if neither `config` nor its own defaults have `enabled`.

    Raises:
        UsageError: the configuration has an unknown name or an invalid value.
    """
    given = _section(config, DEFAULTS, "the health configuration")
    enabled: dict[Check, Options] = {}
    for check, own_defaults in CHECKS.items():
        defaults = {"enabled": is_default_enabled} | own_defaults
        values = defaults | _section(given.get(check.__name__, {}), defaults, check.__name__)
        options = {name: _option(f"{check.__name__}.{name}", value, defaults[name]) for name, value in values.items()}
        if options["enabled"]:
            enabled[check] = options
    return enabled


def _section(value: object, known: Mapping[str, Any], where: str) -> dict[str, Any]:
    """Check that an object of the configuration has only known names, and return it without its nulls."""
    if not isinstance(value, dict):
        raise UsageError(f"{where} must be a JSON object")
    if unknown := value.keys() - known.keys():
        raise UsageError(f"unknown name {min(unknown)!r} in {where}; -list shows all names")
    return {name: each for name, each in value.items() if each is not None}


def _option(name: str, value: object, default: object) -> object:
    """Convert the value of a setting to the type that its default stands for."""
    try:
        if isinstance(default, bool):
            return {"true": True, "false": False}[str(value).lower()]
        if isinstance(default, list):
            return value if isinstance(value, list) else [each.strip() for each in str(value).split(",")]
        if str(default).isdigit():
            return max(0, int(str(value)))
        return mount_checks.duration(value)
    except KeyError, ValueError:
        raise UsageError(f"invalid value for {name}: expected one like {str(default).lower()}") from None


def examine(mount: Mount, checks: Mapping[Check, Options]) -> dict[str, list[Finding]]:
    """Run checks, and return their findings by name.

    Raises:
        CommandError: the mount has no issuers, or the server fails.
    """
    try:
        has_issuers = bool(mount.issuers)
    except Unreadable:  # A pki mount shows its issuers even without a token, so this is no pki mount.
        has_issuers = False
    if not has_issuers:
        raise CommandError(f"Failed to run health check: {mount.path} is not a pki mount, or has no issuers")
    return {check.__name__: list(_run(check, mount, options)) for check, options in checks.items()}


def _run(check: Check, mount: Mount, options: Options) -> Findings:
    try:
        yield from check(mount, options)
    except Unreadable as error:
        yield error.finding
