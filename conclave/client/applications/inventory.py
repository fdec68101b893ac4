"""Finds applications and their grants.

An *application* is a role of an auth method with which a program logs in, even if `application create` has not made that
role. Its *platform* is the kind of system that it runs on, such as Kubernetes (`platforms.py`). A *grant* is a record that
gives somebody one level of access at one path, beside their policies. A *gap* is a sentence that tells the user what a
result lacks, because the token may not read it.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from conclave.client.applications.api import GRANTS, Api
from conclave.client.applications.methods import method_at, types_of_methods
from conclave.client.applications.platforms import kind_of
from conclave.client.errors import ServerError, UsageError
from conclave.client.spelling import did_you_mean

_METHOD_TYPES: Final = ("approle", "kubernetes", "jwt", "oidc")

type Grant = Mapping[str, Any]
"""A row of `sys/access/grants`. Its "kind" says who has the grant: a "group", a "role", or an entity. An entity is an
"application" if all its logins are roles, and otherwise a "person". Its "login" lists these logins, separated by ", "."""


class Application(NamedTuple):
    """A role of an auth method."""

    name: str
    method: str  # "auth/approle"
    kind: str  # its platform
    role: dict[str, Any]

    @property
    def role_path(self) -> str:
        return f"{self.method}/role/{self.name}"

    @property
    def login(self) -> str:
        """Its name for grants: "approle/shop"."""
        return f"{self.method.removeprefix('auth/')}/{self.name}"

    @property
    def subject(self) -> str:
        """Its name in requests to `sys/access`.

        Except for AppRole, the `login` is ambiguous: "jwt/shop" could also be a user named "shop" at that auth method. So the
        role's path is used.
        """
        return self.login if self.kind == "approle" else self.role_path

    def reading(self, path: str) -> dict[str, Any]:
        """Return the body of the request for a grant that lets the application read a path."""
        return {"name": self.subject, "level": "read", "path": path}

    def credentials(self, options: str) -> str:
        """Return the commands that save an AppRole's credentials. `options` is empty, or starts with a space."""
        return (
            f"conclave read{options} -field=role_id {self.role_path}/role-id > role-id\n"
            f"(umask 077; conclave write{options} -f -field=secret_id {self.role_path}/secret-id > secret-id)"
        )


class Access(NamedTuple):
    """Everything that gives an application rights."""

    own: list[Grant]
    inherited: list[Grant]  # of its groups, or of an entity that also has other logins
    policies: list[str]  # see `written_policies`
    gaps: list[str]  # sentences about records that the token may not read


async def applications(api: Api, auth_path: str) -> tuple[list[Application], list[str]]:
    """Return the applications of one auth method or of all, and a sentence for each method that cannot be listed."""
    found = []
    gaps = []
    for method, method_type in (await _methods(api, auth_path)).items():
        names = await api.names(f"{method}/role/")
        if names is None:
            gaps.append(_unlisted(method))
        for name in names or ():
            app = await _application(api, method, method_type, name)
            if app is not None:
                found.append(app)
    return sorted(found, key=lambda app: (app.name, app.method)), gaps


async def find(api: Api, typed: str, auth_path: str = "", kind: str = "") -> Application:
    """Return the one application with a name, such as "shop" or "approle/shop".

    Args:
        auth_path: the only auth method to search; by default, the one in `typed`, or else all.
        kind: the platform that the application must have; empty for any.

    Raises:
        UsageError: several have that name, or it has another platform.
        ServerError: none has it.
    """
    typed_method, _, name = typed.strip().rpartition("/")
    name = name.lower()
    if not name:
        raise UsageError("name must not be empty")
    if typed_method and auth_path and method_at(typed_method) != method_at(auth_path):
        raise UsageError(f"auth_path is not the method in the name {typed}")
    auth_path = auth_path or typed_method
    found = []
    other_names = []
    gaps = []
    for method, method_type in (await _methods(api, auth_path)).items():
        names = await api.names(f"{method}/role/")
        # In a method that the token may not list, the role is read only if the user has named that method.
        if names is None and not auth_path:
            gaps.append(_unlisted(method))
            continue
        if names is not None:
            other_names += [each for each in names if each != name]
            if name not in names:
                continue
        if app := await _application(api, method, method_type, name):
            found.append(app)
    if not found:
        place = f" at {method_at(auth_path)}/" if auth_path else ""
        advice = did_you_mean(name, other_names) or "\n`conclave application list` shows those that exist."
        raise ServerError("\n".join([f"there is no application named {name!r}{place}.{advice}", *gaps]))
    return _only(found, kind)


def _only(found: list[Application], kind: str) -> Application:
    fitting = [app for app in found if kind in ("", app.kind)]
    if not fitting:
        raise UsageError(
            f"platform cannot change: {found[0].login} is for {found[0].kind}. "
            "Create another application, and delete this one"
        )
    if len(fitting) > 1:
        paths = ", ".join(app.method.removeprefix("auth/") for app in fitting)
        raise UsageError(f"auth_path is required, because several methods have an application {found[0].name}: {paths}")
    return fitting[0]


def _unlisted(method: str) -> str:
    return f"Your token may not list {method}/role/, so its applications are left out."


async def _methods(api: Api, auth_path: str) -> dict[str, str]:
    """Return the types of the auth methods that can have applications, by path; only the one at `auth_path`, if given."""
    types = {path: each for path, each in (await types_of_methods(api)).items() if each in _METHOD_TYPES}
    if not auth_path:
        return types
    method = method_at(auth_path)
    if method not in types:
        raise ServerError(f"your token sees no approle, kubernetes or jwt method at {method}/")
    return {method: types[method]}


async def _application(api: Api, method: str, method_type: str, name: str) -> Application | None:
    """Read a role; None if it does not exist, or if people log in with it and not programs."""
    role = await api.read(f"{method}/role/{name}")
    if not role:
        return None
    kind = kind_of(method_type, role)
    return Application(name, method, kind, role) if kind else None


async def access_of(api: Api, app: Application) -> Access:
    """Return an application's grants and written policies."""
    listed = await api.read(GRANTS)
    shown = await api.read("sys/access/show", name=app.subject)
    groups = {each["name"] for each in shown["groups"]}
    own = own_grants(app, listed["grants"])
    inherited = []
    for row in listed["grants"]:
        if row["kind"] == "group":
            applies = row["name"] in groups
        else:
            applies = row not in own and app.login in row["login"].split(", ")
        if applies:
            inherited.append(row)
    policies = written_policies([each["name"] for each in shown["policies"]])
    return Access(own, inherited, policies, gaps_in(listed))


def own_grants(app: Application, rows: Sequence[Grant]) -> list[Grant]:
    """Return the grants that belong to an application alone."""
    return [row for row in rows if row["kind"] in ("role", "application") and row["login"] == app.login]


def written_policies(names: Sequence[str]) -> list[str]:
    """Return the policies that people have assigned: all but `default`, and those named "grant-…".

    The latter are old grants, which are stored as policies until an upgrade is finished.
    """
    return [name for name in names if name != "default" and not name.startswith("grant-")]


def gaps_in(response: Mapping[str, Any]) -> list[str]:
    """Return the sentences about what a response of `sys/access` lacks.

    Its field "incomplete" has them, but also repeats the general remarks of the field "caveats", which are left out.
    """
    caveats = response.get("caveats") or ()
    return [each for each in response.get("incomplete") or () if each not in caveats]
