"""Imports rate limits, lease-count quotas and their settings from a snapshot of Vault or OpenBao (`run.source`).

The root namespace has the quotas of all namespaces. A quota's *scope* is its path and its role. If this cluster already has a
different quota with the same name or scope, or different settings, that is an *obstacle*: the caller collects these, and
rejects the import. An error within a `run.item` block only skips that object, and the report names it.
"""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final

from msgspec import structs

from conclave.core.context.targets import normal_scope
from conclave.core.leases.store import leases_of
from conclave.core.quotas.lease_counts import LeaseQuota
from conclave.core.quotas.rate_limits import RateLimit, RateLimitTable
from conclave.core.quotas.scopes import Scoped, Scopes, scope_of
from conclave.core.state.cluster_settings import QuotaSettings, Settings
from conclave.core.state.view import AREA_QUOTAS, AREA_SETTINGS
from conclave.importing.context import Import
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.importing import Record
from conclave.sdk.names import ROOT_NAME
from conclave.system.replication.importing.target import Obstacles

_CONFIG: Final = "sys/quotas/config"
_RATE_LIMITS: Final = "sys/quotas/rate-limit/"
_LEASE_COUNTS: Final = "sys/quotas/lease-count/"
_HAS_OWN_EXEMPT_PATHS: Final = "sys/quotas/default_rate_limit_exempt_paths_toggle"
KNOWN_PATHS: Final = (_CONFIG, _RATE_LIMITS, _LEASE_COUNTS, _HAS_OWN_EXEMPT_PATHS)


def import_quotas(run: Import, obstacles: Obstacles) -> None:
    _import_config(run, obstacles)
    table = RateLimitTable(run.view.area(AREA_QUOTAS))
    # Limits are compared without two fields that do not change their meaning: `revision` differs after each write, and the
    # values "" and "ip" of `group_by` mean the same.
    own_limits = _OwnQuotas([structs.replace(each, revision=0, group_by="") for each in table.all()])
    for name, record in run.source.records(_RATE_LIMITS):
        with run.item(_RATE_LIMITS + name, "quotas", record):
            limit = _rate_limit_of(run, name, record)
            if own_limits.admit(structs.replace(limit, group_by=""), obstacles):
                table.put(limit)
    counts = leases_of(run.view).quotas
    own_counts = _OwnQuotas(counts.all())
    for name, record in run.source.records(_LEASE_COUNTS):
        with run.item(_LEASE_COUNTS + name, "quotas", record):
            path, role, inheritable = _scope_of(record)
            quota = LeaseQuota(name, path, role, record.integer("max_leases"), inheritable)
            if own_counts.admit(quota, obstacles):
                counts.put(quota)


@contextmanager
def unlimited_leases(run: Import) -> Iterator[None]:
    """Suspend the lease-count quotas while leases are imported; the leader counts the leases afterwards.

    A quota must not reject an imported lease, because that lease would never be revoked.
    """
    suspended = leases_of(run.view).quotas.all()
    for quota in suspended:
        leases_of(run.view).quotas.remove(quota.name)
    yield
    for quota in suspended:
        leases_of(run.view).quotas.put(quota)
    # A path may have several spellings, and new leases have the normal one. The engines define that spelling, and they are
    # known now. So each quota is moved to the normal spelling of its path.
    for quota in suspended:
        with suppress(InvalidRequest):  # Another quota has the normal path, so this one keeps its own.
            leases_of(run.view).quotas.put(structs.replace(quota, path=normal_scope(run.view, quota.path)))


def _import_config(run: Import, obstacles: Obstacles) -> None:
    if record := run.source.record(_CONFIG):
        with run.item(_CONFIG, "", record):
            settings = Settings(run.view.area(AREA_SETTINGS))
            exempt = record.texts("rate_limit_exempt_paths")
            # An empty list means the default paths, unless a separate record of the source says that the list is its own.
            if not exempt and (run.source.get(_HAS_OWN_EXEMPT_PATHS) or b"").strip() != b"true":
                exempt = QuotaSettings().exempt_paths
            imported = QuotaSettings(
                is_rejection_audited=record.flag("enable_rate_limit_audit_logging"),
                has_response_headers=record.flag("enable_rate_limit_response_headers"),
                exempt_paths=_without_slashes(exempt),
                absolute_exempt_paths=_without_slashes(record.texts("absolute_rate_limit_exempt_paths")),
            )
            if settings.quotas not in (imported, QuotaSettings()):
                obstacles.add(f"the settings in {_CONFIG}")
            settings.quotas = imported


def _without_slashes(paths: list[str]) -> list[str]:
    return [path.lstrip("/") for path in paths if path.lstrip("/")]


def _rate_limit_of(run: Import, name: str, record: Record) -> RateLimit:
    path, role, inheritable = _scope_of(record)
    rate = float(record.get("rate"))
    group_by = record.text("group_by")
    if group_by not in ("", "ip"):
        rate = min(rate, float(record.get("secondary_rate") or rate))
        group_by = "ip"
        text = f"Conclave counts requests by client address only; each address gets a rate of {rate:g}"
        run.report.note(_RATE_LIMITS + name, text, "check that the rate fits")
    interval_seconds = record.seconds("interval") or 1
    block_seconds = record.seconds("block_interval")
    return RateLimit(name, path, rate, interval_seconds, block_seconds, role, inheritable, group_by=group_by)


def _scope_of(record: Record) -> tuple[str, str, bool | None]:
    """Return path, role and inheritance. None means the default: only a quota without a path is inherited."""
    record.ignore("id", "name", "type")
    namespace = record.text("namespace_path")
    path = ("" if namespace == ROOT_NAME else namespace) + record.text("mount_path") + record.text("path_suffix")
    inheritable = None if record.get("inheritable") is None else record.flag("inheritable")
    is_inheritable_by_default = not path
    if inheritable == is_inheritable_by_default:
        inheritable = None
    return path, record.text("role").lower(), inheritable


class _OwnQuotas:
    """The quotas of one kind that the cluster had before the import."""

    def __init__(self, quotas: Sequence[Scoped]) -> None:
        self._by_name = {quota.name: quota for quota in quotas}
        self._scopes = Scopes(quotas)

    def admit(self, quota: Scoped, obstacles: Obstacles) -> bool:
        """Tell whether a quota may be stored. If a different one has its name or its scope, add that one to `obstacles`."""
        for own in (self._by_name.get(quota.name), self._scopes.at(scope_of(quota))):
            if own is not None and own != quota:
                obstacles.add(f"the quota {own.name}")
                return False
        return True
