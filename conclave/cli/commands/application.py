"""`application create`: the guided setup "New application" as a command."""

from contextlib import suppress
from shlex import quote
from typing import Any, Final, NamedTuple

from conclave.cli.command import YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import show_warnings
from conclave.cli.values import text_or_file
from conclave.client.api import Client
from conclave.client.applications.platforms import AUDIENCE, PLATFORMS
from conclave.client.applications.steps import GRANT, Application, notes_in, plan, remark_on
from conclave.client.errors import EXIT_OK, Rejected, ServerError, UsageError
from conclave.client.responses import Secret
from conclave.formats.text import printable

_QUESTIONS: Final = {name: text for each in PLATFORMS.values() for name, text in each.questions.items()}
_COMMON: Final = {
    "engine": "The key/value engine; secret/ by default.",
    "folder": "The folder in that engine that the application may read; NAME by default.",
    "auth_path": "The auth method is enabled here, unless it exists; the platform's name by default.",
}
_FLAGS: Final = {
    name: Flag(name.replace("_", "-"), text, needs_value=True) for name, text in (_COMMON | _QUESTIONS).items()
}
_PLACE: Final = ("server", "address", "ca-cert", "namespace")
"""The flags that the shown commands need, too."""


@command(
    "application create [options] NAME",
    Flag("platform", f"Where the application runs: {', '.join(PLATFORMS)}.", default="approle"),
    *_FLAGS.values(),
    YES,
    Flag("dry-run", "Only show what would be done.", Kind.BOOLEAN),
    arguments=(1, 1),
    has_trailing_flags=True,
)
def create(call: Call) -> int:
    """Let an application log in, and read a folder of secrets.

    It enables the auth method if needed, creates a role with short-lived tokens, and grants that role `read` on the folder.
    It shows these steps, and asks. It replaces nothing, and is safe to repeat. A flag's value may be `@FILE`.

    Kubernetes needs -service-account and -kubernetes-namespace. A CI system needs -repository; its branch is main by default.

    $ conclave application create shop
    $ conclave application create deploy -platform=github-actions -repository=example/shop -folder=shop/prod
    """
    kind = call.flags.text("platform")
    if kind not in PLATFORMS:
        raise UsageError(f"-platform must be one of {', '.join(PLATFORMS)}")
    given = {name: call.flags.text(flag.name) for name, flag in _FLAGS.items() if call.flags.is_given(flag.name)}
    values = {"engine": "secret/", "auth_path": kind, **PLATFORMS[kind].defaults}
    values |= {name: text_or_file(text, call.stdin).strip() for name, text in given.items()}
    if unused := given.keys() - _COMMON.keys() - PLATFORMS[kind].questions.keys():
        raise UsageError(f"-{_FLAGS[min(unused)].name} has no effect with -platform={kind}")
    try:
        # The requests block, so one step runs it all. An event loop would hold back Ctrl-C until after the writes.
        with doing("Error creating the application"), suppress(StopIteration):
            _create(call, kind, values | {"name": call.argument(0)}).send(None)
    except UsageError as error:
        name, _, rest = str(error).partition(" ")
        raise UsageError(f"-{_FLAGS[name].name} {rest}" if name in _FLAGS else str(error)) from None
    return EXIT_OK


async def _create(call: Call, kind: str, values: dict[str, str]) -> None:
    api = _Api(call, call.client.replaced(wrap_ttl="").needing_results())
    app, writes = await plan(api, kind, values)
    remark = await remark_on(api, app.folder, values["engine"]) or "folder is still empty"
    steps = {f"sys/{app.method}": f"Enable {app.method}/.", f"{app.method}/config": f"Configure {app.method}/."}
    steps |= {app.role_path: f"Create the role {app.role_path}.", GRANT: f"Let it read {app.folder}. The {remark}."}
    if writes and call.flags.boolean("dry-run"):
        call.out("\n".join(steps[path] for path in writes))
        return
    call.confirm([steps[path] for path in writes])
    notes = [note for path, body in writes.items() for note in notes_in(await api.write(path, body))]
    result = f"{'Success!' if writes else 'Nothing is changed.'} The application {app.name} can read {app.folder}."
    call.out("\n".join([result, *map(printable, notes), "", _login(call, app, kind)]))


def _login(call: Call, app: Application, kind: str) -> str:
    options = "".join(f" -{name}={quote(call.flags.text(name))}" for name in _PLACE if call.flags.is_typed(name))
    login = f"conclave write{options} -field=token {app.method}/login"
    if kind != "approle":
        token = f"a token from {PLATFORMS[kind].title} for the audience {AUDIENCE}"
        return f"It logs in with {token}:\n\n{login} role={app.name} jwt=@FILE"
    return (
        f"Save its credentials, and replace the secret ID within 30 days:\n\n{app.credentials(options)}\n\n"
        f"It logs in with these two files:\n\n{login} role_id=@role-id secret_id=@secret-id"
    )


class _Api(NamedTuple):
    """The command's `applications.Api`."""

    call: Call
    client: Client

    async def read(self, path: str, /, **query: str) -> dict[str, Any]:
        return (self.client.read(path, query) or Secret()).data or {}

    async def is_empty(self, path: str) -> bool | None:
        with suppress(Rejected):
            return not self.client.list_names(path, {"limit": "1"})
        return None

    async def write(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        response = self.client.write(path, body) or Secret()
        show_warnings(self.call, response.warnings)
        return response.data or {}

    async def require(self, *paths: str) -> None:
        with suppress(Rejected):  # The default policy allows this question only in the token's own namespace.
            held = await self.write("sys/capabilities-self", {"paths": paths})
            if denied := [path for path in paths if {"root", "create", "update"}.isdisjoint(held[path])]:
                raise ServerError(f"permission denied: your token may not write {denied[0]}. Nothing is changed.")
