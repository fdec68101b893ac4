"""Sets up an application, for `application create` and its page: an auth method, a role, and a grant of a folder.

Nothing that exists is replaced. Each step recognizes its own result, so the same values finish an interrupted setup.
A `UsageError` starts with the name of the field that must change.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple, Protocol

from conclave.client.applications.platforms import PLATFORMS, REQUIRED, REVIEWER_JWT, check_plain, config_of, role_of
from conclave.client.errors import UsageError

GRANT: Final = "sys/access/grant"
GRANT_WRITES: Final = ("sys/policies/acl/grant-", "identity/group/name/grants-")
"""A dry run needs a role or group that exists. Before that, these paths stand for the writes of a grant."""
_MOUNTS: Final = "sys/internal/ui/mounts"

type Writes = dict[str, dict[str, Any]]
"""Bodies by their paths, in order."""


class Api(Protocol):
    """The requests of a command or a page. Each raises its own errors."""

    async def read(self, path: str, /, **query: str) -> dict[str, Any]:
        """Return a record, which is empty if there is none. A denial must not count as that."""

    async def is_empty(self, path: str) -> bool | None:
        """Tell whether a list has no names; None if the token may not list it."""

    async def write(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Return the data of the response, and keep its warnings for the user."""

    async def require(self, *paths: str) -> None:
        """Raise a denial if the token may not write one of these paths."""


class Application(NamedTuple):
    name: str
    method: str  # "auth/approle"
    folder: str  # "secret/shop/"
    role: dict[str, Any]

    @property
    def role_path(self) -> str:
        return f"{self.method}/role/{self.name}"

    @property
    def grant(self) -> dict[str, Any]:
        return {"name": f"{self.method.removeprefix('auth/')}/{self.name}", "level": "read", "path": self.folder}

    def credentials(self, options: str) -> str:
        """Return the commands that save an AppRole's credentials. `options` is empty, or starts with a space."""
        return (
            f"conclave read{options} -field=role_id {self.role_path}/role-id > role-id\n"
            f"(umask 077; conclave write{options} -f -field=secret_id {self.role_path}/secret-id > secret-id)"
        )


async def plan(api: Api, kind: str, values: Mapping[str, str]) -> tuple[Application, Writes]:
    """Check the values and the token's rights, and return the writes that are missing. The grant is the last."""
    check_plain(values)
    if missing := REQUIRED.intersection(PLATFORMS[kind].questions).difference(values):
        raise UsageError(f"{min(missing)} is required for {PLATFORMS[kind].title}")
    method = "auth/" + values["auth_path"].removeprefix("auth/").rstrip("/")
    app = Application(values["name"].lower(), method, folder_of(values), role_of(kind, values))
    writes = await _method_writes(api, method, PLATFORMS[kind].method, config_of(values))
    if f"sys/{method}" in writes or not (saved := await api.read(app.role_path)):
        writes[app.role_path] = app.role
        await api.require(
            *writes, *((*GRANT_WRITES, "identity/entity-alias") if kind == "approle" else GRANT_WRITES[:1])
        )
        return app, writes | {GRANT: app.grant}
    if all((saved.get(name) or None) == (value or None) for name, value in app.role.items()):
        if not (await api.write(GRANT, app.grant | {"dry_run": True}))["changed"]:
            return app, {}
        if await _is_unused(api, app, kind):
            return app, {GRANT: app.grant}
    raise UsageError("name is in use by a role; choose another")


async def _is_unused(api: Api, app: Application, kind: str) -> bool:
    """Tell whether a role has no rights and no credentials, as after an interruption. Any other belongs to somebody."""
    names = {each["name"] for each in (await api.read("sys/access/show", name=app.grant["name"]))["policies"]}
    for name in names - {"default"}:  # A grant assigns its policy before it writes it.
        if not name.startswith("grant-") or await api.read(f"sys/policies/acl/{name}"):
            return False
    return kind != "approle" or bool(await api.is_empty(f"{app.role_path}/secret-id/"))


def folder_of(values: Mapping[str, str]) -> str:
    """Return the folder of an application or a team, with its engine."""
    engine, folder = values["engine"].rstrip("/") + "/", values.get("folder") or values["name"].lower()
    if folder.startswith(engine):
        raise UsageError(f"folder is a path within the engine; leave out {engine}")
    return f"{engine}{folder.rstrip('/')}/"


async def remark_on(api: Api, folder: str, engine: str) -> str:
    """Return what the user must know before granting a folder; nothing if it is empty."""
    engine = engine.rstrip("/") + "/"
    mount = (await api.read(_MOUNTS, path=engine))["secret"].get(engine, {})
    if mount.get("type") not in ("kv", "generic"):
        raise UsageError(f"engine must be a key/value engine; your token sees none at {engine}")
    area = "metadata/" if (mount.get("options") or {}).get("version") == "2" else ""
    is_empty = await api.is_empty(engine + area + folder.removeprefix(engine))
    if is_empty is None:
        return f"folder {folder} may already have secrets; your token cannot list it"
    return "" if is_empty else f"folder {folder} already has secrets"


def notes_in(data: Mapping[str, Any]) -> list[str]:
    """Return the notes of a response, except those that every new folder or role gets."""
    return [each for each in data.get("notes", ()) if not each.startswith(("There is no folder", "This applies from"))]


async def _method_writes(api: Api, path: str, method_type: str, config: dict[str, str]) -> Writes:
    """Return what the auth method lacks. One that exists must trust the same issuer or cluster."""
    mounts = {f"auth/{name}": each["type"] for name, each in (await api.read(_MOUNTS, path=f"{path}/"))["auth"].items()}
    if mounts and mounts != {f"{path}/": method_type}:
        raise UsageError("auth_path is in use by another method; choose another")
    writes: Writes = {} if mounts else {f"sys/{path}": {"type": method_type}}
    if method_type == "approle":
        return writes
    if mounts and (saved := await api.read(f"{path}/config")):
        if any((saved.get(name) or "").strip() != config[name].strip() for name in config.keys() - {REVIEWER_JWT}):
            raise UsageError("auth_path is configured for another issuer or cluster; choose another")
        return writes
    if mounts and not await api.is_empty(f"{path}/role/"):
        raise UsageError("auth_path has roles that a configuration would open to logins; choose another")
    if method_type == "kubernetes" and "kubernetes_host" not in config:
        raise UsageError("kubernetes_host is required, because the auth method is not configured yet")
    return writes | {f"{path}/config": config}
