"""`application`: creates, lists, shows, changes and deletes applications.

An application is a role of an auth method, and its grants. Its *platform* is where it runs, such as Kubernetes. Each platform
has *questions*, such as the service account, and each question is a flag here. A *grant* gives the role access to one path,
beside its policies. `kind` is the name of a platform. A *field* is a flag's name with underscores instead of hyphens.

`client/applications/` plans the changes. The web interface uses that package, too, so its functions are coroutines. The
commands need no event loop for them: the methods of `_Api` block instead of suspending, and `_run` drives the coroutine.
"""

import re
from collections.abc import Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from http import HTTPStatus
from shlex import quote
from typing import Any, Final, NamedTuple

from conclave.cli.answers import LIST_FORMAT, rows_table, show_answer
from conclave.cli.command import FORMAT, YES, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.output import record, show_document, show_warnings
from conclave.cli.values import text_or_file
from conclave.client.api import Client
from conclave.client.applications import changes, inventory, steps, words
from conclave.client.applications.api import GRANTS, Refused
from conclave.client.applications.inventory import Application, Grant
from conclave.client.applications.methods import trusted_by
from conclave.client.applications.platforms import OTHER_JWT, PLATFORMS, REVIEWER_JWT
from conclave.client.errors import EXIT_OK, Rejected, ServerError, UsageError
from conclave.client.responses import Secret
from conclave.formats.durations import format_short
from conclave.formats.text import printable

# Help texts by field: the questions of all platforms, the other fields of `create`, and the other fields of `update`.
_QUESTIONS: Final = {name: text for each in PLATFORMS.values() for name, text in each.questions.items()}
_NEW: Final = {
    "engine": "The key/value engine; secret/ by default.",
    "folder": "The folder in that engine that the application may read; NAME by default.",
    "auth_path": "The auth method is enabled here, unless it exists; the platform's name by default. "
    "Required if several methods have the platform's type.",
}
_CHANGED: Final = {
    "engine": "The key/value engine of the new folder; the present one by default.",
    "folder": "The folder in that engine that the application may read, instead of its present one.",
}


def _flags_for(questions: Mapping[str, str]) -> list[Flag]:
    return [Flag(name.replace("_", "-"), text, needs_value=True) for name, text in questions.items()]


_FIELDS: Final = ("platform", *_NEW, *_QUESTIONS)
_AUTH_PATH: Final = Flag("auth-path", "The application's auth method, if several have this name.", needs_value=True)
_ASKING: Final = (YES, Flag("dry-run", "Only show what would be done.", Kind.BOOLEAN), FORMAT)
_PLACE: Final = ("server", "address", "ca-cert", "namespace")
"""The flags that choose the server. The commands that the output suggests repeat them."""
_COLUMNS: Final = ("name", "platform", "auth_path", "may", "policies")


@command(
    "application create [options] NAME",
    Flag("platform", f"Where the application runs: {', '.join(PLATFORMS)}.", default="approle"),
    *_flags_for(_NEW | _QUESTIONS),
    *_ASKING,
    arguments=(1, 1),
    has_trailing_flags=True,
)
def create(call: Call) -> int:
    """Let an application log in, and read a folder of secrets.

    It enables the auth method if needed, creates a role with short-lived tokens, and grants that role `read` on the folder.
    It shows these steps, and asks. It replaces nothing, is safe to repeat, and refuses values with which nobody could log
    in. A flag's value may be `@FILE`.

    Kubernetes needs -service-account and -kubernetes-namespace. A CI system needs -repository; its branch is main by default.

    $ conclave application create shop
    $ conclave application create deploy -platform=github-actions -repository=example/shop -folder=shop/prod
    """
    kind = _platform(call)
    given = _answers(call, _NEW | _QUESTIONS)
    if unused := given.keys() - _NEW.keys() - PLATFORMS[kind].questions.keys():
        raise UsageError(f"{_flag(min(unused))} has no effect with -platform={kind}")
    values = {"engine": "secret/", **PLATFORMS[kind].defaults, **given, "name": call.argument(0)}
    return _run("Error creating the application", _create(call, kind, values))


async def _create(call: Call, kind: str, values: dict[str, str]) -> None:
    api = _Api.of(call)
    setup = await steps.plan(api, kind, values)
    app = setup.app
    folder = setup.folder
    remark = await steps.remark_on(api, folder, values["engine"]) or "folder is still empty"
    texts = {  # The sentence that announces each possible write, by its path.
        f"sys/{app.method}": f"Enable {app.method}/.",
        f"{app.method}/config": f"Configure {app.method}/.",
        app.role_path: f"Create the role {app.role_path}.",
        steps.GRANT: f"Let it read {folder}. The {remark}.",
    }
    notes = [f"It admits {words.who_logs_in(app, setup.config)}."]
    # Only the server's response has this field, so this is a Kubernetes method that was configured before. The only possible
    # change of its configuration is then to add the token with which Conclave asks the cluster to review a pod's token.
    if "token_reviewer_jwt_set" in setup.config:
        texts[f"{app.method}/config"] = f"Give {app.method}/ the token for reviews. That applies to all its roles."
        if REVIEWER_JWT in values and f"{app.method}/config" not in setup.writes:
            notes.append(f"{app.method}/ keeps its present token for reviews; `application update` replaces it.")
    notes += await steps.hints_on(api, app, folder, values["engine"], _options(call))
    planned = [texts[path] for path in setup.writes]
    if not _is_agreed(call, app, planned, notes):
        return
    server_notes = await steps.perform(api, setup)
    if not _show_result(call, app, planned, notes + server_notes):
        start = "Success!" if planned else "Nothing is changed."
        summary = f"{start} The application {app.name} can read {folder}."
        _print(call, [summary, *_unseen(call, planned, notes), *server_notes])
        call.out(f"\n{_login(call, app)}")


def _login(call: Call, app: Application) -> str:
    """Return the instructions for the application's first login."""
    options = _options(call)
    login = f"conclave write{options} -field=token {app.method}/login"
    if app.kind != "approle":
        return f"It logs in with that token in FILE:\n\n{login} role={app.name} jwt=@FILE"
    return (
        f"Save its credentials, and replace the secret ID within 30 days:\n\n{app.credentials(options)}\n\n"
        f"It logs in with these two files:\n\n{login} role_id=@role-id secret_id=@secret-id"
    )


@command(
    "application list [options]",
    _AUTH_PATH._replace(help="Only the applications of this auth method."),
    LIST_FORMAT,
    own_formats=("csv",),
)
def list_applications(call: Call) -> int:
    """List the applications, with their own grants and their roles' policies.

    Each role of an approle or kubernetes method is an application, and so is each role of the type jwt.

    $ conclave application list
    """
    return _run("Error listing applications", _list(call))


async def _list(call: Call) -> None:
    api = _Api.of(call)
    found, gaps = await inventory.applications(api, call.flags.text(_AUTH_PATH.name))
    listed = await api.read(GRANTS)
    rows = []
    for app in found:
        policies = inventory.written_policies(app.role.get("token_policies") or ())
        rows.append(record(**_identity(app), **_rights(inventory.own_grants(app, listed["grants"]), policies)))
    # A *gap* is a sentence about something that the token may not see.
    answer = {"incomplete": gaps + inventory.gaps_in(listed), "applications": rows}
    if show_answer(call, answer, _COLUMNS, rows):  # It prints every format except the table.
        return
    if not rows:
        call.out("No applications were found. `conclave application create NAME` creates one.")
        return
    has_policies = any(row["policies"] for row in rows)
    columns = [name for name in _COLUMNS if name != "policies" or has_policies]
    call.out(rows_table(columns, rows))


@command("application show [options] NAME", _AUTH_PATH, FORMAT, arguments=(1, 1), has_trailing_flags=True)
def show(call: Call) -> int:
    """Show who can log in as an application, and what it may do.

    NAME can start with the path of the auth method.

    $ conclave application show shop
    $ conclave application show -format=json gitlab/deploy
    """
    return _run("Error reading the application", _show(call))


async def _show(call: Call) -> None:
    api = _Api.of(call)
    app = await inventory.find(api, call.argument(0), call.flags.text(_AUTH_PATH.name))
    config = {} if app.kind == "approle" else await api.read(f"{app.method}/config")
    access = await inventory.access_of(api, app)
    answer = {
        **_identity(app),
        "role": app.role_path,
        "trusts": trusted_by(config),
        "admits": words.who_logs_in(app, config),
        "problem": words.obstacle(app, config),
        **_rights(access.own + access.inherited, access.policies),
        "incomplete": access.gaps,
    }
    if show_answer(call, answer):
        return
    title = PLATFORMS[app.kind].title if app.kind in PLATFORMS else "JWT"
    lines = [f"The application {app.name} ({title}) is the role {app.role_path}.", f"It admits {answer['admits']}."]
    if answer["problem"]:
        lines.append(f"Nobody can log in: {answer['problem']}.")
    lines.append(f"Its tokens {words.token_lifetime(app.role)}.")
    if seconds := app.role.get("secret_id_ttl"):
        lines.append(f"Its secret IDs last {format_short(seconds)}.")
    rights = [f"It may {each}." for each in answer["may"]]
    rights += [f"It has the policy {name}." for name in access.policies]
    _print(call, [*lines, "", *(rights or ["It has no grants, and no policies of its own."])])


def _identity(app: Application) -> dict[str, Any]:
    return {"name": app.name, "platform": app.kind, "auth_path": app.method.removeprefix("auth/")}


def _rights(grants: Sequence[Grant], policies: list[str]) -> dict[str, Any]:
    rows = []
    for grant in grants:
        fields = {name: grant[name] for name in ("level", "path", "approval", "expire_time")}
        rows.append(record(**fields, group=grant["name"] if grant["kind"] == "group" else ""))
    return {"may": [words.permission(grant) for grant in grants], "grants": rows, "policies": policies}


@command(
    "application update [options] NAME",
    Flag("platform", "The application's platform, if several have this name. It cannot change.", needs_value=True),
    _AUTH_PATH,
    *_flags_for(_CHANGED | _QUESTIONS),
    *_ASKING,
    arguments=(1, 1),
    has_trailing_flags=True,
)
def update(call: Call) -> int:
    """Change who can log in as an application, or its folder.

    It takes the flags of `application create`, shows its steps, and asks. What you leave out stays. The value `any` lifts
    the restriction of -networks or -repository-id. A new folder replaces the grant of the present one. If the application
    reads several folders, they all stay. The issuer and the API server can change only if the auth method has no other role.

    $ conclave application update deploy -branch=release
    $ conclave application update shop -folder=shop/prod -networks=10.0.0.0/24
    """
    kind = _platform(call) if call.flags.is_given("platform") else ""
    given = _answers(call, _CHANGED | _QUESTIONS)
    if not given:
        raise UsageError("Name what to change, such as -folder. Add -h to see the command's flags.")
    return _run("Error changing the application", _update(call, kind, given))


async def _update(call: Call, kind: str, given: dict[str, str]) -> None:
    api = _Api.of(call)
    app = await inventory.find(api, call.argument(0), call.flags.text(_AUTH_PATH.name), kind)
    questions = {"audience"} if app.kind == OTHER_JWT else PLATFORMS[app.kind].questions.keys()
    if unused := given.keys() - _CHANGED.keys() - questions:
        raise UsageError(f"{min(unused)} has no effect on {app.login}, whose platform is {app.kind}")
    await _apply(call, api, app, await changes.plan_update(api, app, given, _options(call)), "changed")


@command("application delete [options] NAME", _AUTH_PATH, *_ASKING, arguments=(1, 1), has_trailing_flags=True)
def delete(call: Call) -> int:
    """Delete an application's role and its grants.

    It shows its steps, and asks. Its tokens and their leases are revoked. The secrets and the auth method stay.

    $ conclave application delete shop
    """
    return _run("Error deleting the application", _delete(call))


async def _delete(call: Call) -> None:
    api = _Api.of(call)
    app = await inventory.find(api, call.argument(0), call.flags.text(_AUTH_PATH.name))
    api.require_any({"delete"}, "delete", [app.role_path])
    change = changes.plan_deletion(app, await inventory.access_of(api, app))
    await _apply(call, api, app, change, "deleted")


async def _apply(call: Call, api: _Api, app: Application, change: changes.Change, done: str) -> None:
    """Confirm and send the steps of an update or a deletion. `done` is the word for the result: "changed" or "deleted"."""
    planned = [step.text for step in change.steps]
    notes = list(change.notes)
    if not _is_agreed(call, app, planned, notes):
        return
    for step in change.steps:
        if step.body is None:
            api.client.delete(step.path)  # The server's warning would only repeat the notes.
        else:
            await api.write(step.path, step.body)
    if _show_result(call, app, planned, notes):
        return
    if planned:
        _print(call, [f"Success! The application {app.name} is {done}.", *_unseen(call, planned, notes)])
    else:
        _print(call, [f"Nothing is changed. The application {app.name} already has these values.", *notes])


def _is_agreed(call: Call, app: Application, planned: list[str], notes: list[str]) -> bool:
    """Show the plan, if there is one. Return False after a dry run, and raise if the user declines."""
    if not planned:
        return True
    if not call.flags.boolean("dry-run"):
        call.confirm([*planned, *notes])
        return True
    if not _show_result(call, app, planned, notes):
        _print(call, [*planned, *notes])
    return False


def _unseen(call: Call, planned: list[str], notes: list[str]) -> list[str]:
    """Return the notes for the result, unless the plan has just shown them at the same terminal."""
    is_shown = planned and call.stdout.isatty() and call.stderr.isatty()
    return [] if is_shown else notes


def _show_result(call: Call, app: Application, planned: list[str], notes: list[str]) -> bool:
    """Print the result as JSON or YAML, and return True. For the format "table", print nothing, and return False."""
    is_dry = call.flags.boolean("dry-run")
    result = record(**_identity(app), role=app.role_path, changed=bool(planned), dry_run=is_dry)
    return show_document(call, record(**result, steps=planned, notes=notes))


def _print(call: Call, lines: Iterable[str]) -> None:
    call.out("\n".join(map(printable, lines)))


def _platform(call: Call) -> str:
    kind = call.flags.text("platform")
    if kind not in PLATFORMS:
        raise UsageError(f"-platform must be one of {', '.join(PLATFORMS)}")
    return kind


def _answers(call: Call, names: Iterable[str]) -> dict[str, str]:
    """Return the values of the given flags, by the names of their fields."""
    answers = {}
    for name in names:
        flag = name.replace("_", "-")
        if call.flags.is_given(flag):
            answers[name] = text_or_file(call.flags.text(flag), call.stdin).strip()
    if answers.get(REVIEWER_JWT) == "":
        raise UsageError(f"{_flag(REVIEWER_JWT)} must not be empty")
    return answers


def _flag(field: str) -> str:
    return "-" + field.replace("_", "-")


def _options(call: Call) -> str:
    """Return the typed flags of `_PLACE` as text for a suggested command, such as " -namespace=shop"."""
    return "".join(f" -{name}={quote(call.flags.text(name))}" for name in _PLACE if call.flags.is_typed(name))


def _run(failure: str, work: Coroutine[Any, Any, None]) -> int:
    """Run a command's work, and name flags instead of fields in its errors."""
    try:
        # The coroutine never suspends, so one `send` runs it to its end, which raises StopIteration.
        # An event loop would hold back Ctrl-C until after the writes.
        with doing(failure), suppress(StopIteration):
            work.send(None)
    except UsageError as error:
        # A field such as "service_account" becomes "-service-account". Only the first word and words with an underscore
        # are candidates, because "folder" in the middle of a sentence is an ordinary word.
        message = re.sub(r"^\w+|(?<= )\w+_\w+(?=[ ,])", _as_flag, str(error))
        raise UsageError(message) from None
    return EXIT_OK


def _as_flag(word: re.Match[str]) -> str:
    return _flag(word[0]) if word[0] in _FIELDS else word[0]


class _Api(NamedTuple):
    """The command's `applications.Api`."""

    # `client/applications/api.py` documents the coroutines. `names` and `is_empty` return None if the token may not list.

    call: Call
    client: Client

    @classmethod
    def of(cls, call: Call) -> _Api:
        if call.flags.text("format").lower() in ("raw", "pretty"):  # This must fail before any change.
            raise UsageError(f"This command does not support the -format={call.format} option.")
        # The command needs each response itself. So no response is wrapped, and a request that needs an approval is denied
        # instead of held, unless the client waits for approvals.
        return cls(call, call.client.replaced(wrap_ttl="").needing_results())

    async def read(self, path: str, /, **query: str) -> dict[str, Any]:
        return (self.client.read(path, query) or Secret()).data or {}

    async def names(self, path: str) -> list[str] | None:
        try:
            listed = self.client.list_names(path) or Secret()
        except Rejected as error:
            if error.status != HTTPStatus.FORBIDDEN:
                raise
            return None
        return list((listed.data or {}).get("keys") or ())

    async def is_empty(self, path: str) -> bool | None:
        with suppress(Rejected):
            return not self.client.list_names(path, {"limit": "1"})
        return None

    async def write(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        response = self.client.write(path, body) or Secret()
        show_warnings(self.call, response.warnings)
        return response.data or {}

    async def attempt(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        try:
            return await self.write(path, body)
        except Rejected as error:
            if error.status != HTTPStatus.BAD_REQUEST:
                raise
            raise Refused(error.cause) from None

    async def take_back(self, path: str) -> None:
        with suppress(Rejected):
            self.client.delete(path)

    async def require(self, *paths: str) -> None:
        self.require_any({"create", "update"}, "write", paths)

    def require_any(self, capabilities: set[str], verb: str, paths: Sequence[str]) -> None:
        """Raise a denial unless the token has, at each path, at least one of these capabilities."""
        # The default policy lets a token ask for its capabilities only in its own namespace. Elsewhere, the server rejects
        # that request, and the check is skipped. The denial below is not a `Rejected`, so it is not suppressed.
        with suppress(Rejected):
            held = (self.client.write("sys/capabilities-self", {"paths": paths}) or Secret()).data or {}
            sufficient = {"root", *capabilities}
            denied = [path for path in paths if sufficient.isdisjoint(held[path])]
            if denied:
                raise ServerError(f"permission denied: your token may not {verb} {denied[0]}. Nothing is changed.")
