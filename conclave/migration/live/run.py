"""Copies a running Vault or OpenBao (the *source*) to Conclave (the *target*) through their APIs, in a safe order.

A `Kind` says how to copy one collection of objects, or one setting (`kinds.py`). A `Leftover` is something that cannot be
copied, and is only named in the report. An *obstacle* is a reason not to copy a role, because its logins would be less
restricted than on the source. `report_unknown` reports the source's paths that are not among the *known* ones.

Mounts and identities come first, because the rest refers to their new accessors and ids. Policies and MFA precede the roles,
so that no login is possible without its restrictions. Quotas come last, because they would slow the copy down.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from msgspec import structs

from conclave import plugins
from conclave.copying.kv.model import Folder
from conclave.copying.kv.reading import paths_below, read_paths
from conclave.copying.kv.writing import Writer
from conclave.copying.outcome import Outcome
from conclave.copying.remote import Refused, Remote
from conclave.engines import REGISTRY as ENGINES
from conclave.engines.identity.engine import Identity
from conclave.engines.kv.v1 import KvV1
from conclave.engines.kv.v2 import Kv
from conclave.migration.live import identities
from conclave.migration.live.inventory import report_leftovers, report_unknown
from conclave.migration.live.kinds import Fields, Kind, declared_kinds
from conclave.migration.live.mounts import CopiedMount, copy_mounts, finish
from conclave.migration.live.objects import CONFLICT_REMEDY, Copied, Copier
from conclave.migration.live.policies import copy_policies
from conclave.migration.live.special import (
    LEFTOVERS,
    OR_SNAPSHOT,
    RESTRICTED_BY_SETTINGS,
    Leftover,
    kinds_of,
    known_paths,
)
from conclave.sdk.names import DEFAULT
from conclave.system.routes.whole import System

_SYSTEM: Final = declared_kinds(System)
_NAMESPACE: Final = structs.replace(
    _SYSTEM["namespaces"],
    name="namespaces",
    consequence="Nothing in it is copied.",
    described=frozenset({"path", "uuid", "locked", "tainted"}),
)
_POLICY_FIELDS: Final = ("policies", "token_policies", "allowed_policies")
_SENTINEL: Final = ("Conclave has no Sentinel, so its restrictions do not apply.", "Express them in ACL policies.")
_SYSTEM_LEFTOVERS: Final = (
    Leftover("policies/egp/", *_SENTINEL),
    Leftover("policies/rgp/", *_SENTINEL),
    Leftover(
        "external-keys/configs/",
        "The API does not return its token or PIN.",
        f"Write it with its keys and grants, {OR_SNAPSHOT}",
    ),
)
_UI_HEADERS: Final = Leftover("config/ui/headers/", "Conclave has another web interface.", "Write it if you need it.")
# The paths below `sys/` that `report_unknown` passes over.
_KNOWN_OF_SYSTEM: Final = (
    "external-keys",
    *("config/auditing", "config/cors", "config/ui/headers", "leases", "namespaces", "policies", "policy", "quotas"),
    *("internal", "plugins/runtimes", "raw", "version-history"),  # These describe the old server itself.
)
_AUDITED_HEADERS: Final = "sys/config/auditing/request-headers"
_ALWAYS_AUDITED: Final = frozenset({"correlation-id", "user-agent", "x-correlation-id"})
_ALWAYS_LEFT: Final = (
    Leftover(
        "auth/token/",
        "The API does not return tokens, nor their cubbyholes.",
        f"Let clients log in again, {OR_SNAPSHOT}",
    ),
    Leftover("sys/leases/", "Leases stay with the source.", f"Revoke them there before you stop it, {OR_SNAPSHOT}"),
    Leftover("identity/oidc/key/", "The target signs identity tokens with new keys.", "Let clients get new tokens."),
)


def copy_server(copier: Copier) -> None:
    """Copy the client's namespace of the source, and all below it.

    Raises:
        ServerError: a server is unavailable, or rejects its token.
    """
    namespaces = ["", *_copy_namespaces(copier, "")]
    mounts = [mount for namespace in namespaces for mount in copy_mounts(copier, namespace)]
    for namespace in namespaces:
        identities.copy_entities(copier, namespace)
    identities.copy_groups(copier, namespaces)
    without_mfa: list[str] = []
    for namespace in namespaces:
        missing_policies = copy_policies(copier, namespace)
        _copy_kinds(
            copier, f"{namespace}sys/", [structs.replace(_SYSTEM["policies/password"], name="password_policies")]
        )
        report_leftovers(copier, f"{namespace}sys/", _SYSTEM_LEFTOVERS)
        if not identities.copy_mfa(copier, namespace):
            without_mfa.append(namespace)
        # An MFA enforcement may also apply in the namespaces below its own, and parents come before their children here.
        lacks_mfa = namespace.startswith(tuple(without_mfa))
        obstacle = partial(_login_obstacle, missing_policies, lacks_mfa=lacks_mfa)
        oidc = [kind for path, kind in kinds_of(Identity).items() if path.startswith("oidc/")]
        _copy_kinds(copier, f"{namespace}identity/", oidc)
        report_unknown(copier, f"{namespace}identity/", known_paths(Identity))
        report_unknown(copier, f"{namespace}sys/", _KNOWN_OF_SYSTEM)
        for mount in mounts:
            if mount.namespace == namespace:
                _copy_content(copier, mount, obstacle)
    _copy_cluster_settings(copier)
    for each in _ALWAYS_LEFT:
        copier.report.skip(*each)
    copier.note_repeated_writes()


def _copy_namespaces(copier: Copier, parent: str) -> list[str]:
    """Create the namespaces below one, and return their paths, each before its children."""
    found = []
    # `ask` returns None if the source refuses the call. It reports that as a failure, unless the source lacks the feature.
    for name in copier.ask(f"{parent}sys/namespaces/", copier.source.names) or ():
        outcome = Copied(f"{parent}sys/namespaces/{name.rstrip('/')}")
        fields = copier.fetch(_NAMESPACE, outcome)
        seal = _seal_status(copier.source, outcome)  # empty if it has no seal of its own, or that is unknown
        if fields and (fields.get("locked") or seal.get("sealed")):
            outcome.fail(
                "It is locked or sealed, so nothing in it is copied.",
                "Unlock or unseal it on the source, and run the command again.",
            )
        elif fields and seal and copier.target.fields(outcome.path) is None:
            outcome.skip(
                "It has its own seal, so nothing in it is copied.",
                "Create it with a seal on the target, and run the command again.",
            )
        elif fields:
            copier.put(_NAMESPACE, fields, outcome)
        copier.record(outcome, _NAMESPACE.name)
        if outcome.result or outcome.stored:  # It was copied, or the target already has it.
            found += [parent + name, *_copy_namespaces(copier, parent + name)]
    return found


def _seal_status(source: Remote, outcome: Outcome) -> Fields:
    try:
        return source.fields(f"{outcome.path}/seal-status") or {}
    except Refused as error:  # usually because it has no seal
        if error.is_denied:
            outcome.note("The token may not read whether it has its own seal; the target's has none.")
        return {}


def _login_obstacle(missing_policies: set[str] | None, role: Fields, *, lacks_mfa: bool) -> str:
    """Return why the tokens of a role could do more than on the source; "" if they cannot.

    `missing_policies` are those that the target lacks; None if the source's policies could not be listed.
    """
    if lacks_mfa:
        return "An MFA enforcement that may apply to its logins is not copied."
    named: set[str] = set()
    for field in _POLICY_FIELDS:
        if isinstance(role.get(field), list):
            named.update(role[field])
    if missing_policies is None:  # No policy was copied, but each namespace has its own `default`.
        missing_policies = named - {DEFAULT}
    missing = named & missing_policies
    if missing:
        return f"These policies, which may deny something, are not copied: {', '.join(sorted(missing))}."
    return ""


def _copy_content(copier: Copier, mount: CopiedMount, login_obstacle: Callable[[Fields], str]) -> None:
    """Copy the secrets, settings and roles of a mount, and report what stays behind."""
    is_kv = mount.engine in (Kv, KvV1)
    if is_kv:
        _copy_secrets(copier, mount)
    kinds = kinds_of(mount.engine)
    has_leftovers = report_leftovers(copier, mount.path, _leftovers_of(mount))
    if not is_kv:
        report_unknown(copier, mount.path, known_paths(mount.engine, has_leftovers=has_leftovers))

    # A mount that a copy has created keeps a mark in its description until `finish` (`mounts.py`). While it has the mark,
    # its settings are only defaults, and may be replaced. Otherwise they may be an operator's, and must stay.
    is_ours = mount.description is not None
    # The roles of some auth methods admit more without the mount's settings, so those settings are copied first.
    has_settings = True
    if mount.is_auth and mount.engine.type in RESTRICTED_BY_SETTINGS:
        settings = [kinds.pop(path) for path in list(kinds) if path.startswith("config/")]
        has_settings = _copy_kinds(copier, mount.path, settings, is_ours=is_ours)

    def obstacle(role: Fields) -> str:
        if mount.engine.type == "cert" and has_leftovers and "certificate" in role:  # Its leftovers are CRLs.
            return "Without the mount's CRLs, it would accept revoked certificates."
        if not has_settings:
            return "The mount's settings, which restrict logins, are not copied."
        return login_obstacle(role)

    if mount.engine is Kv:  # Its secrets are copied above, so only its configuration remains.
        kinds = {path: kind for path, kind in kinds.items() if path == "config"}
    _copy_kinds(copier, mount.path, kinds.values(), obstacle if mount.is_auth else None, is_ours=is_ours)
    finish(copier, mount)


def _leftovers_of(mount: CopiedMount) -> Iterable[Leftover]:
    """`LEFTOVERS` is by type. Where an auth method and a secrets engine share a type, the entry is the engine's."""
    if mount.is_auth and mount.engine.type in ENGINES:
        return ()
    return LEFTOVERS.get(mount.engine.type, ())


def _copy_secrets(copier: Copier, mount: CopiedMount) -> None:
    """Copy the secrets before the mount's settings, which would prune and delete versions while they are written."""
    folder = Folder(mount.path.rstrip("/"), "", mount.engine is Kv)
    skipped_count = len(copier.report.skipped)
    paths = list(paths_below(copier.source, folder, copier.report))
    numbers = iter(range(1, len(paths) + 1))

    def on_each(outcome: Outcome) -> None:
        copier.watch(outcome)
        copier.show_progress(f"Copying {mount.path}", next(numbers), len(paths))

    writer = Writer(copier.target, folder, CONFLICT_REMEDY, is_dry_run=copier.is_dry_run)
    writer.write_all(read_paths(copier.source, folder, paths, copier.report), copier.report, on_each)
    # Any secret that is left out makes the command fail. `watch` alone would count only the outcomes that are failures.
    copier.has_failed |= len(copier.report.skipped) > skipped_count


def _copy_kinds(
    copier: Copier,
    mount: str,
    kinds: Iterable[Kind],
    obstacle: Callable[[Fields], str] | None = None,
    *,
    is_ours: bool = False,
) -> bool:
    """Copy settings and collections, and return whether none is left out.

    An object may refer to one that is copied later, so those that the target rejects get another round. With `is_ours`, the
    target's settings are the defaults of a new mount, and are replaced.
    """

    def copy(item: tuple[str, Kind]) -> Copied:
        path, kind = item
        return copier.copy(path, kind, obstacle, is_ours=is_ours and not kind.is_collection)

    pending = [(path, kind) for kind in kinds for path in _paths_of(copier, mount, kind)]
    is_complete = True
    while pending:
        rejected = []
        for (path, kind), outcome in zip(pending, copier.each(mount, copy, pending), strict=True):
            if outcome.is_rejected:
                rejected.append((path, kind, outcome))
                continue
            is_left_out = not outcome.result and bool(outcome.skipped)
            if is_left_out:
                is_complete = False
            copier.record(outcome, kind.name)
        if len(rejected) == len(pending):  # This round has copied nothing, so another one would not help.
            for _, kind, outcome in rejected:
                copier.record(outcome, kind.name)
            return False
        pending = [(path, kind) for path, kind, _ in rejected]
    return is_complete


def _paths_of(copier: Copier, mount: str, kind: Kind) -> list[str]:
    """Return the paths of the source's objects in a collection, or the one path of some settings."""
    if not kind.is_collection:
        return [mount + kind.path]
    folder = f"{mount}{kind.path}/"
    return [folder + name for name in copier.names(folder)]


def _copy_cluster_settings(copier: Copier) -> None:
    if copier.source.namespace or copier.target.namespace:
        remedy = "Write those that you need on the target."
        copier.report.skip(
            "sys/quotas/", "Quotas and audit devices are only read from root namespace to root namespace.", remedy
        )
        return
    for name in copier.ask("sys/audit", copier.source.fields) or ():
        remedy = "Enable one on the target before clients use it."
        copier.report.skip(f"sys/audit/{name}", "An audit device writes to a place on the source's machines.", remedy)
    if (copier.ask("sys/config/cors", copier.source.fields) or {}).get("enabled"):
        copier.report.skip(
            "sys/config/cors", "It names the web pages that may use the source.", "Write it to the target."
        )
    audited = (copier.ask(_AUDITED_HEADERS, copier.source.fields) or {}).get("headers") or {}
    for name in sorted(audited.keys() - _ALWAYS_AUDITED):
        copier.report.skip(f"{_AUDITED_HEADERS}/{name}", "It belongs to the audit devices.", "Write it to the target.")
    report_leftovers(copier, "sys/", [_UI_HEADERS])
    quotas = [
        structs.replace(_SYSTEM[path], name="quotas", consequence="Its limit does not apply.")
        for path in ("quotas/lease-count", "quotas/rate-limit")
    ]
    # `is_divisible` lets the configuration be copied even if one of its settings must be left out.
    quota_config = structs.replace(_SYSTEM["quotas/config"], prepare=_prepare_quota_config, is_divisible=True)
    _copy_kinds(copier, "sys/", [quota_config, *quotas])


def _prepare_quota_config(config: Fields, _outcome: Outcome) -> None:
    """Remove the paths that Vault exempts from rate limits by default, but that Conclave does not have."""
    exempt = config.get("rate_limit_exempt_paths") or ()
    config["rate_limit_exempt_paths"] = [path for path in exempt if not path.startswith("sys/generate-recovery-token/")]


def use_plugins(packages: Sequence[str]) -> None:
    """Import the plugins of some packages, so that their mounts are copied, too.

    Raises:
        PluginError: one of them cannot be used.
    """
    points = plugins.find(packages)
    plugins.add(points)
    if problem := next(filter(None, map(plugins.problem_of, points)), ""):
        raise plugins.PluginError(problem)
