"""Copies the mounts of a namespace from a running Vault or OpenBao (the source) to Conclave (the target).

A mount's *entry* is what `sys/mounts` or `sys/auth` shows of it, and its *tuning* is the settings that `…/tune` can change.
`objects.py` has the `Copier`, which is the state of one run, and `Copied`, which collects the outcome for one object.

A copy can be interrupted and run again. If the target's mount then has other settings than the source's, these are either
the defaults of a new mount, which must be replaced, or an operator's changes, which must stay. To tell them apart, a mount is
created with `MARK` at the end of its description. `finish` removes the mark after the mount's content is copied.
"""

from http import HTTPStatus
from typing import Final, NamedTuple

from msgspec import structs

from conclave.copying.remote import Refused, Remote
from conclave.core.routing.mounts import FIXED_PATHS, TOKEN_PATH, engine_key_of
from conclave.engines import REGISTRY as ENGINES
from conclave.importing.values import is_empty
from conclave.methods import REGISTRY as METHODS
from conclave.migration.live.kinds import NO_SETTINGS, Fields, Kind
from conclave.migration.live.objects import (
    BY_HAND,
    CONFLICT_REMEDY,
    Copied,
    Copier,
    differences,
    settings_of,
    unknown_restrictions,
    write_fitted,
)
from conclave.sdk.engine import Engine
from conclave.sdk.names import AUTH_PREFIX
from conclave.system.routes.mounts import Tune

MARK: Final = " (import in progress)"
_BUILT_IN_TYPES: Final = frozenset({"agent_registry"})
"""Vault mounts these itself."""


class CopiedMount(NamedTuple):
    """A mount that both servers have."""

    namespace: str
    path: str  # with the namespace and a trailing slash
    engine: type[Engine]
    is_auth: bool
    tuning_path: str
    # The one to restore if the target's mount has the mark; None if it has no mark. With the mark, `run.py` may overwrite
    # the engine's settings on the target.
    description: str | None


def _tuning(mount: Fields) -> Fields:
    """Return the settings of an entry of the mount table, with the names of a write."""
    config: Fields = dict(mount.get("config") or {})
    if engine_key_of(mount.get("type", ""), None) == "token":
        config.pop("token_type", None)  # It is shown, but cannot be set.
    for name in ("default_lease_ttl", "max_lease_ttl"):
        seconds = config.get(name)
        config[name] = f"{seconds}s" if seconds else ""
    shown_lockout = config.get("user_lockout_config") or {}
    lockout = {name.removeprefix("user_"): value for name, value in shown_lockout.items() if value}
    config["user_lockout_config"] = lockout or None
    config["description"] = str(mount.get("description") or "").removesuffix(MARK)
    # A setting that is None is not copied. The target would reject a plugin version that it does not have.
    config["plugin_version"] = None
    return config


def _read_tuning(remote: Remote, path: str) -> Fields | None:
    mount = _entry(remote, path.removesuffix("/tune"))
    if not mount:
        return mount
    return _tuning(mount)


def _entry(remote: Remote, path: str) -> Fields | None:
    try:
        return remote.fields(path)
    except Refused as error:
        if error.status == HTTPStatus.BAD_REQUEST:  # There is no such mount.
            return None
        raise


# A `Kind` says how an object is copied. If the target rejects a setting, a *divisible* tuning is copied without that setting.
# The tuning of an auth method is not divisible, because the setting may restrict logins.
_AUTH_TUNING: Final = Kind(
    path="",
    name="settings",
    body=Tune,
    is_collection=False,
    read=_read_tuning,
    # `described` fields are left out of writes and comparisons. Only the creation of a mount takes this one (`_create`).
    described=frozenset({"force_no_cache"}),
    consequence=NO_SETTINGS,
)
_TUNING: Final = structs.replace(_AUTH_TUNING, is_divisible=True)
_FLAGS: Final = ("local", "seal_wrap", "external_entropy_access")


def copy_mounts(copier: Copier, namespace: str) -> list[CopiedMount]:
    """Create the mounts of a namespace, and return those that both servers have now.

    The target's accessor of each mount is noted in `copier.new_ids`.
    """
    mounts = []
    for table, prefix, registry in (("sys/auth", AUTH_PREFIX, METHODS), ("sys/mounts", "", ENGINES)):
        is_auth = prefix == AUTH_PREFIX
        entries = copier.ask(namespace + table, copier.source.fields) or {}
        for name, entry in sorted(entries.items()):
            path = prefix + name
            key = engine_key_of(entry["type"], entry.get("options"))
            # Each server creates these mounts itself. The token mount is one of them, but its tuning is copied.
            if (path in FIXED_PATHS and path != TOKEN_PATH) or key in _BUILT_IN_TYPES:
                continue
            outcome = Copied(namespace + path)
            table_path = f"{namespace}{table}/{name.rstrip('/')}"
            kind = _AUTH_TUNING if is_auth and path != TOKEN_PATH else _TUNING
            if key in registry:
                _copy_mount(copier, kind, table_path, entry, outcome)
            else:
                remedy = "Keep the source for it. Revoke its leases there before you stop the source."
                outcome.skip(f"Conclave does not have the type {entry['type']}.", remedy)
            outcome.explain("Nothing in this mount is copied.")  # It has no effect without a `skip` or `fail`.
            copier.record(outcome, "mounts")
            if not outcome.result:  # It is left out.
                continue
            stored = outcome.stored or entry  # A dry run has stored nothing.
            copier.new_ids[entry["accessor"]] = stored["accessor"]
            description = _description_to_restore(stored)
            tuning_path = f"{table_path}/tune"
            mounts.append(CopiedMount(namespace, outcome.path, registry[key], is_auth, tuning_path, description))
            if outcome.result == "unchanged":  # The target already had the mount, perhaps with another tuning.
                # An interrupted run has left its mark. With `is_repeated`, the report names the objects that this run writes.
                if description is not None:
                    copier.is_repeated = True
                tuning = Copied(tuning_path)
                # This replaces the target's tuning only if it has nothing but defaults. Any other difference is a failure.
                copier.put(kind, _tuning(entry), tuning)
                copier.record(tuning, "settings")
    return mounts


def _description_to_restore(stored: Fields) -> str | None:
    description = str(stored.get("description"))
    return description.removesuffix(MARK) if description.endswith(MARK) else None


def _copy_mount(copier: Copier, kind: Kind, table_path: str, entry: Fields, outcome: Copied) -> None:
    """Create a mount, unless the target has it. `outcome` gets the result, and the target's entry as `stored`."""
    if entry.get("running_sha256"):
        outcome.note(
            "An external plugin serves it on the source, and may check more than Conclave.", "Test its clients."
        )
    if unknown := unknown_restrictions(kind, _tuning(entry), outcome):
        outcome.skip(f"Conclave does not have these settings, which may be restrictions: {unknown}.", BY_HAND)
        return
    try:
        found = outcome.stored = _entry(copier.target, table_path)
        if found is None:
            if not copier.is_dry_run:
                _create(copier.target, kind, table_path, entry, outcome)
            outcome.result = "" if outcome.is_failure else "created"
        elif engine_key_of(entry["type"], entry.get("options")) == engine_key_of(found["type"], found.get("options")):
            outcome.result = "unchanged"
        else:
            outcome.fail("The target has a mount of another type or version here.", CONFLICT_REMEDY)
    except Refused as error:
        outcome.fail(
            f"The target refuses {error}", error.remedy("Create the mount by hand, and run the command again.")
        )


def _create(target: Remote, kind: Kind, table_path: str, entry: Fields, outcome: Copied) -> None:
    def enable(settings: Fields) -> None:
        config = {name: value for name, value in settings.items() if name != "description" and not is_empty(value)}
        config["force_no_cache"] = _tuning(entry).get("force_no_cache")
        body = {name: entry.get(name) for name in ("type", *_FLAGS)}
        body["options"] = entry.get("options") or {}
        body["description"] = settings.get("description", "") + MARK
        body["config"] = config
        try:
            target.write(table_path, body)
        except Refused:
            if _entry(target, table_path) is None:  # Otherwise the request was repeated after a lost response.
                raise

    # If the target rejects settings, `write_fitted` calls `enable` again with lower values, or without these settings.
    wanted = write_fitted(kind, settings_of(kind, _tuning(entry)), enable, outcome)
    outcome.stored = _entry(target, table_path)
    if different := differences(kind, wanted, _tuning(outcome.stored or {})):
        outcome.fail(f"The target stored other values for {different}.", BY_HAND)


def finish(copier: Copier, mount: CopiedMount) -> None:
    """Remove `MARK` from the description of a mount whose content is copied."""
    if mount.description is not None and not copier.is_dry_run:
        try:
            copier.target.write(mount.tuning_path, {"description": mount.description})
        except Refused as error:
            outcome = Copied(mount.path)
            outcome.fail(f"The target refuses {error}", error.remedy(f'Remove "{MARK.strip()}" from its description.'))
            copier.record(outcome, "")
