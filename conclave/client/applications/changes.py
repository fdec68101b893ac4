"""The plans of `application update` and `application delete`. What the user has not named stays as it is.

An application is a role of an auth method, with its grants (`inventory.py`). Usually, one grant lets it read a *folder* of a
kv engine, such as `secret/shop/`. Planning changes nothing: it returns the requests as `Step`s, which the caller shows and
then sends.

`values` are the user's answers by field name (`platforms.py`). `saved` is the auth method's present configuration. The
message of a `UsageError` starts with the name of the field that the user must change.
"""

from collections.abc import Mapping, Sequence
from shlex import quote
from typing import Any, Final, NamedTuple

from conclave.client.applications.admission import check_answers, check_repository
from conclave.client.applications.api import GRANTS, MOUNTS, Api
from conclave.client.applications.inventory import Access, Application, Grant, own_grants
from conclave.client.applications.methods import NEEDS_REVIEWER, can_review, cluster_config, differences, trusted_by
from conclave.client.applications.platforms import CLAIMS, REVIEWER_JWT, bounds_of, config_of
from conclave.client.applications.steps import GRANT, folder_of, hints_on, notes_in, remark_on
from conclave.client.applications.words import obstacle, permission, who_logs_in
from conclave.client.errors import UsageError

REMOVE: Final = "sys/access/remove"
_RESET_IF_OMITTED: Final = ("role_type", "bound_claims_type")
"""A write to a role resets these fields unless it repeats them. It keeps all other fields that it omits."""
_KEPT_WITH_ISSUER: Final = ("default_role", "jwt_supported_algs", "oidc_discovery_ca_pem")
"""The settings of a jwt method that are written again together with a new issuer."""
_SETTINGS: Final = {"kubernetes_host": "API server", "kubernetes_ca_cert": "CA", REVIEWER_JWT: "token for reviews"}


class Step(NamedTuple):
    """One request, and the sentence that announces it."""

    text: str
    path: str
    body: dict[str, Any] | None  # None deletes


class Change(NamedTuple):
    """The steps in their order, and what the user must know besides."""

    steps: list[Step]
    notes: list[str]


async def plan_update(api: Api, app: Application, values: Mapping[str, str], options: str) -> Change:
    """Check the given values and the token's rights, and return the steps.

    `options` are the flags for the commands that the notes suggest. It is empty, or starts with a space.
    """
    check_answers(app.kind, values)
    change = await _login_change(api, app, values)
    if change.steps:
        await api.require(*(step.path for step in change.steps))
    if "folder" in values or "engine" in values:
        moving = await _folder_change(api, app, values, options)
        return Change(change.steps + moving.steps, change.notes + moving.notes)
    return change


async def _login_change(api: Api, app: Application, values: Mapping[str, str]) -> Change:
    """Return the changes of the auth method and the role."""
    saved = {} if app.kind == "approle" else await api.read(f"{app.method}/config")
    _check_repository(app, values, saved)
    bounds = bounds_of(app.kind, values, app.role)  # the role's fields that restrict its logins
    # All empty values are the same setting: "", [] and a missing field.
    fields = {name: value for name, value in bounds.items() if (value or None) != (app.role.get(name) or None)}
    after = app._replace(role=app.role | fields)
    steps = []
    notes = []
    config = saved  # as a read would show it after the change
    if step := await _method_step(api, app, config_of(values), saved):
        steps.append(step)
        config = saved | config_of(values) | {"token_reviewer_jwt_set": REVIEWER_JWT in values}
    if fields.get("audience") and not can_review(config):
        raise UsageError(NEEDS_REVIEWER)
    if fields:
        kept = {name: app.role[name] for name in _RESET_IF_OMITTED if name in app.role}
        text = f"Change the role {app.role_path}, so that it admits {who_logs_in(after, config)}."
        steps.append(Step(text, app.role_path, kept | fields))
        notes.append(f"Before, it admitted {who_logs_in(app, saved)}.")
        notes.append("Tokens from earlier logins stay valid until they expire.")
    if reason := obstacle(after, config):
        notes.append(f"Nobody can log in: {reason}.")
    return Change(steps, notes)


def _check_repository(app: Application, values: Mapping[str, str], config: Mapping[str, Any]) -> None:
    """Reject a repository that no login could match, as when the role would stay bound to the former repository's id."""
    if "repository" not in values:
        return
    check_repository(app.kind, values["repository"], trusted_by(config))
    names = CLAIMS[app.kind]
    claims = app.role["bound_claims"]
    is_other = str(claims.get(names.repository, "")).lower() != values["repository"].lower()
    if is_other and names.repository_id in claims and "repository_id" not in values:
        raise UsageError(
            f"repository_id is required, because the role admits only the repository with the id "
            f"{claims[names.repository_id]}. Give the new id, the same one after a rename, or any"
        )


async def _method_step(api: Api, app: Application, given: dict[str, str], saved: dict[str, Any]) -> Step | None:
    """Return the change of the auth method's settings, which all its roles share."""
    changed = differences(given, saved)
    if not changed and REVIEWER_JWT not in given:
        return None
    names = await api.names(f"{app.method}/role/")
    is_shared = names != [app.name]  # also if the token may not list the roles
    # Another cluster or issuer would apply to all roles. `setting` is its name in the API, and `field` that for the user.
    for setting, field in (("kubernetes_host", "kubernetes_host"), ("oidc_discovery_url", "issuer")):
        if setting in changed and is_shared:
            raise UsageError(
                f"{field} is a setting of {app.method}/, which other roles may use. To change it for all of them, write "
                f"{app.method}/config. To move only this application, create it at another auth_path, and delete this one"
            )
    path = f"{app.method}/config"
    if app.kind != "kubernetes":
        return Step(f"Let {app.method}/ trust {given['oidc_discovery_url']}.", path, _with_issuer(app, given, saved))
    if not saved and "kubernetes_host" not in given:
        raise UsageError("kubernetes_host is required, because the auth method is not configured yet")
    if saved.get("token_reviewer_jwt_set") and REVIEWER_JWT not in given:
        raise UsageError(f"{REVIEWER_JWT} is required, because the stored one is not sent to another server or CA")
    # The stored token for reviews cannot be read, so a given one always counts as new.
    replaced = [name for name in given if name in changed or name == REVIEWER_JWT]
    settings = " and ".join(_SETTINGS[name] for name in replaced)
    text = f"Replace the {settings} of {app.method}/."
    if is_shared:
        text += " That applies to all its roles."
    return Step(text, path, cluster_config(saved) | given)


def _with_issuer(app: Application, given: dict[str, str], saved: Mapping[str, Any]) -> dict[str, Any]:
    """Return the whole configuration of a jwt method, with the given issuer instead of the saved one."""
    has_only_issuer = saved.get("oidc_discovery_url") and not saved.get("oidc_client_id")
    if saved and not has_only_issuer:
        raise UsageError(f"issuer cannot replace the keys or the client of {app.method}/; write {app.method}/config")
    config = {name: saved[name] for name in _KEPT_WITH_ISSUER if saved.get(name)} | given
    if saved.get("bound_issuer"):
        config["bound_issuer"] = given["oidc_discovery_url"]
    return config


async def _folder_change(api: Api, app: Application, values: Mapping[str, str], options: str) -> Change:
    """Return the grant of a folder, and the removal of the former one if there is no doubt which that is."""
    held = own_grants(app, (await api.read(GRANTS))["grants"])
    before = _folders(held)
    engine, folder = await _new_folder(api, app, values, before)
    remark = await remark_on(api, folder, engine) or "folder is still empty"
    steps = []
    notes = []
    preview = await api.write(GRANT, app.reading(folder) | {"dry_run": True})
    if preview["changed"]:
        steps.append(Step(f"Let it read {folder}. The {remark}.", GRANT, app.reading(folder)))
        notes += notes_in(preview)
    others = [path for path in before if path != folder]
    if len(before) == 1 and others:  # It reads exactly one folder so far, and that is not the new one.
        text = f"Remove its grant to read {others[0]}. The secrets there stay, and are not moved."
        steps.append(Step(text, REMOVE, {"name": app.subject, "path": others[0]}))
        held = [row for row in held if row["path"] != others[0]]
    for row in held:
        if row["path"] != folder and row["path"].endswith("/"):
            removal = f"conclave access remove{options} {app.login} {quote(row['path'])}"
            notes.append(f"It keeps its grant to {permission(row)}. To end that, run: {removal}")
    # A hint may suggest a grant for the secret that has the folder's name. So there is no hint if that grant exists.
    if all(row["path"] != folder.removesuffix("/") for row in held):
        notes += await hints_on(api, app, folder, engine, options)
    return Change(steps, notes)


def _folders(held: Sequence[Grant]) -> list[str]:
    """Return the folders whose only grant is like that of `application create`: to read, without approval or expiry."""
    with_other_grants = set()
    for row in held:
        is_plain_read = row["level"] == "read" and not row["approval"] and not row["expire_time"]
        if not is_plain_read:
            with_other_grants.add(row["path"])
    folders = {row["path"] for row in held if row["path"].endswith("/")}
    return sorted(folders - with_other_grants)


async def _new_folder(api: Api, app: Application, values: Mapping[str, str], before: list[str]) -> tuple[str, str]:
    """Return the engine and the folder. The part that is not given is that of the present folder."""
    engines = set[str]()
    folders = set[str]()
    for path in before:
        for engine in (await api.read(MOUNTS, path=path))["secret"]:
            engines.add(engine)
            folders.add(path.removeprefix(engine))
    place = {"name": app.name, "engine": "secret/"}
    for name, present in (("engine", engines), ("folder", folders)):
        if name in values:
            place[name] = values[name]
        elif len(present) > 1 or "" in present:  # The folder is "" for a grant of a whole engine.
            raise UsageError(f"{name} is required, because the application reads {' and '.join(before)}")
        elif present:
            place[name] = present.pop()
    return place["engine"], folder_of(place)


def plan_deletion(app: Application, access: Access) -> Change:
    """Return the removal of the grants, and then of the role. In that order, a repeat finishes an interrupted deletion."""
    steps = []
    for path in sorted({row["path"] for row in access.own}):
        grants = " and to ".join(permission(row) for row in access.own if row["path"] == path)
        steps.append(Step(f"Remove its grant to {grants}.", REMOVE, {"name": app.subject, "path": path}))
    text = f"Delete the role {app.role_path}."
    if app.kind == "approle":
        text = f"Delete the role {app.role_path}, with its role ID and secret IDs."
    steps.append(Step(text, app.role_path, None))
    notes = [
        "Its tokens and their leases are revoked. Batch tokens last until they expire, but lose its grants.",
        f"The secrets stay; replace those that it must no longer know. {app.method}/ stays enabled.",
    ]
    return Change(steps, [*access.gaps, *notes])
