"""Sets up an application, for `application create` and its page: an auth method, a role, and a grant of a folder.

`plan` finds the writes that are missing, and `perform` sends them. A *grant* gives the role access to one path, beside its
policies. `kind` names the platform on which the application runs, and `values` are the user's answers (`platforms.py`).

Nothing that exists is replaced. Each step recognizes its own result, so the same values finish an interrupted setup.
A setup with which nobody could log in is refused. A `UsageError` starts with the name of the field that must change.
"""

from collections.abc import Mapping
from shlex import quote
from typing import Any, Final, NamedTuple

from conclave.client.applications.admission import check_answers
from conclave.client.applications.api import MOUNTS, Api, Refused
from conclave.client.applications.inventory import Application, access_of
from conclave.client.applications.methods import (
    NEEDS_REVIEWER,
    can_review,
    default_path,
    method_at,
    method_writes,
    types_of_methods,
)
from conclave.client.applications.platforms import PLATFORMS, REQUIRED, REVIEWER_JWT, role_of
from conclave.client.errors import UsageError
from conclave.client.spelling import nearest

GRANT: Final = "sys/access/grant"
_GRANT_POLICY: Final = "sys/policies/acl/grant-"
GRANT_WRITES: Final = (_GRANT_POLICY, "identity/group/name/grants-")
"""To give a grant, a token needs the rights to write a policy, and to assign it by a group or in a role. A dry run of the
grant checks these rights, but only for a role or group that exists. For a new one, the rights on these paths are checked
instead."""
_UNFINISHED_UPGRADE: Final = "upgrade finish"
"""The command that a refusal names if it lasts until the cluster is upgraded."""
_NO_POD: Final = "no credentials of a pod"
"""The server's words if a Kubernetes method has no CA, and Conclave runs in no cluster."""

type Writes = dict[str, dict[str, Any]]
"""Bodies by their paths, in order."""


class Setup(NamedTuple):
    """The plan for a new application."""

    app: Application
    folder: str  # "secret/shop/"
    config: dict[str, Any]  # of the auth method, as it is or will be
    writes: Writes  # those that are missing; the grant is the last


async def plan(api: Api, kind: str, values: Mapping[str, str]) -> Setup:
    """Check the values and the token's rights, and find the writes that are missing."""
    check_answers(kind, values)
    if missing := REQUIRED.intersection(PLATFORMS[kind].questions).difference(values):
        raise UsageError(f"{min(missing)} is required for {PLATFORMS[kind].title}")
    folder = folder_of(values)
    method = method_at(values.get("auth_path") or default_path(kind, await types_of_methods(api)))
    app = Application(values["name"].lower(), method, kind, role_of(kind, values))
    # `method` is a path such as "auth/approle". So far, `writes` only enables and configures it, where that is missing.
    writes, config = await method_writes(api, method, kind, values)
    is_method_enabled = f"sys/{method}" not in writes
    if is_method_enabled and (saved := await api.read(app.role_path)):
        writes |= await _rest_for(api, app, saved, folder)
        if writes.keys() - {GRANT}:  # The method and the role exist, so any other write is that of the configuration.
            await api.require(f"{method}/config")
        return Setup(app, folder, config, writes)
    writes[app.role_path] = app.role
    # An AppRole's grant belongs to its entity, which the server creates with an alias. Any other grant belongs to the role,
    # whose path is among `writes` already.
    grant_writes = (*GRANT_WRITES, "identity/entity-alias") if kind == "approle" else (_GRANT_POLICY,)
    # `require` sends no write. It raises a denial unless the token may write each of these paths.
    await api.require(*writes, *grant_writes)
    await _require_grants(api, app.reading(folder))
    return Setup(app, folder, config, writes | {GRANT: app.reading(folder)})


async def _rest_for(api: Api, app: Application, saved: Mapping[str, Any], folder: str) -> Writes:
    """Return the writes that remain if the role exists already, with the fields `saved`: the grant, or nothing.

    Raises `UsageError` unless that role looks like the result of an earlier run of this setup.
    """
    # All empty values are the same setting: "", [] and a missing field.
    is_same_role = all((saved.get(name) or None) == (value or None) for name, value in app.role.items())
    if is_same_role:
        preview = await api.write(GRANT, app.reading(folder) | {"dry_run": True})
        if not preview["changed"]:  # The role has the grant already.
            return {}
        if await _is_unused(api, app):
            return {GRANT: app.reading(folder)}
    raise UsageError(
        f"name is in use by a role; choose another, or change that role with `conclave application update {app.login}`"
    )


async def _is_unused(api: Api, app: Application) -> bool:
    """Tell whether a role has no rights and no credentials, as after an interruption. Any other belongs to somebody."""
    access = await access_of(api, app)
    if access.own or access.inherited or access.policies:
        return False
    return app.kind != "approle" or bool(await api.is_empty(f"{app.role_path}/secret-id/"))


async def _require_grants(api: Api, grant: dict[str, Any]) -> None:
    """Fail before any write if the server gives no grants until its upgrade is finished.

    Other refusals of this dry run are ignored, because the role does not exist yet.
    """
    try:
        await api.attempt(GRANT, grant | {"dry_run": True})
    except Refused as refusal:
        if _UNFINISHED_UPGRADE in str(refusal):
            raise


async def perform(api: Api, setup: Setup) -> list[str]:
    """Send the writes, and return the server's notes.

    If the server refuses a write, the new method and role are taken back, because the next attempt has other values.
    """
    app = setup.app
    created = []
    notes = []
    try:
        for path, body in setup.writes.items():
            if path == f"{app.method}/config":
                await _configure(api, app, body)
            else:
                # `attempt` is a write that raises `Refused` if the server finds it invalid.
                notes += notes_in(await api.attempt(path, body))
            if path in (f"sys/{app.method}", app.role_path):
                created.append(path)
    except Refused, UsageError:
        if app.role_path in created:
            await api.take_back(app.role_path)  # deletes it, if the token may
        # Disabling the method would also delete the roles that others have created there meanwhile. So it must have none.
        # `is_empty` returns None if the token may not list them, and the method then stays.
        if f"sys/{app.method}" in created and await api.is_empty(f"{app.method}/role/"):
            await api.take_back(f"sys/{app.method}")
        raise
    return notes


async def _configure(api: Api, app: Application, config: dict[str, Any]) -> None:
    """Write the configuration of an application's method.

    A Conclave that runs in the Kubernetes cluster can use the CA and the token of its own pod. Only the server knows whether
    it does. So `plan` cannot tell that the user must give these, and they are checked here.
    """
    path = f"{app.method}/config"
    try:
        await api.attempt(path, config)
    except Refused as refusal:
        if _NO_POD not in str(refusal):
            raise
        also = "" if REVIEWER_JWT in config else f", and so is {REVIEWER_JWT}"
        raise UsageError(f"kubernetes_ca_cert is required{also}, because Conclave does not run in a cluster") from None
    needs_own_token = app.kind == "kubernetes" and app.role.get("audience") and REVIEWER_JWT not in config
    if needs_own_token and not can_review(await api.read(path)):
        raise UsageError(NEEDS_REVIEWER)


def folder_of(values: Mapping[str, str]) -> str:
    """Return the folder of an application or a team, with its engine."""
    engine = values["engine"].rstrip("/") + "/"
    folder = values.get("folder") or values["name"].lower()
    if folder.startswith(engine):
        raise UsageError(f"folder is a path within the engine; leave out {engine}")
    return f"{engine}{folder.rstrip('/')}/"


async def remark_on(api: Api, folder: str, engine: str) -> str:
    """Return what the user must know before granting a folder; nothing if it is empty."""
    is_empty = await api.is_empty(await _listing_path(api, folder, engine))
    if is_empty is None:
        return f"folder {folder} may already have secrets; your token cannot list it"
    return "" if is_empty else f"folder {folder} already has secrets"


async def secret_beside(api: Api, folder: str, engine: str) -> str:
    """Return the path of the secret that has a folder's name, if the token sees one. The folder's grant leaves it out."""
    parent, _, name = (await _listing_path(api, folder, engine)).removesuffix("/").rpartition("/")
    if name in (await api.names(f"{parent}/") or ()):
        return folder.removesuffix("/")
    return ""


async def _similar_folder(api: Api, folder: str, engine: str) -> str:
    """Return a folder beside a missing one whose name the user may have meant, if the token sees one."""
    parent, _, name = (await _listing_path(api, folder, engine)).removesuffix("/").rpartition("/")
    entries = await api.names(f"{parent}/") or ()
    folders = [each.removesuffix("/") for each in entries if each.endswith("/")]
    if name in folders:
        return ""
    similar_name = nearest(name, folders)
    if not similar_name:
        return ""
    return folder.removesuffix(f"{name}/") + f"{similar_name}/"


async def hints_on(api: Api, app: Application, folder: str, engine: str, options: str) -> list[str]:
    """Return a sentence if the user may have meant something else than this folder. `options` are flags for commands."""
    if secret := await secret_beside(api, folder, engine):
        return [_advice_on_secret(app, secret, options)]
    if near := await _similar_folder(api, folder, engine):
        return [f"There is no folder {folder} yet. Did you mean {near}?"]
    return []


def _advice_on_secret(app: Application, secret: str, options: str) -> str:
    """Return how to add the secret beside a folder. `options` is empty, or starts with a space."""
    return (
        f"The secret {secret} is not in the folder {secret}/. To let the application read it, too, run: "
        f"conclave access grant{options} {app.login} read {quote(secret)}"
    )


async def _listing_path(api: Api, folder: str, engine: str) -> str:
    """Return the API path that lists a folder. For "secret/shop/" in a versioned engine, it is "secret/metadata/shop/"."""
    engine = engine.rstrip("/") + "/"
    mount = (await api.read(MOUNTS, path=engine))["secret"].get(engine, {})
    if mount.get("type") not in ("kv", "generic"):
        raise UsageError(f"engine must be a key/value engine; your token sees none at {engine}")
    is_versioned = (mount.get("options") or {}).get("version") == "2"
    prefix = f"{engine}metadata/" if is_versioned else engine
    return prefix + folder.removeprefix(engine)


def notes_in(data: Mapping[str, Any]) -> list[str]:
    """Return the notes of a response, except the one that every new folder gets."""
    return [each for each in data.get("notes", ()) if not each.startswith("There is no folder")]
