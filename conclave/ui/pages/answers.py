"""Helpers for the pages that ask about access: who has it, who has used it, and what a change would do.

A *question* is a request to a route such as `sys/access/who` or `sys/audit-search`. These routes search all entities,
tokens or logs, so a page calls one only when somebody asks. `templates/answers.html` shows the `Answer`.

Besides its rows, an answer has lists of sentences about itself. `incomplete` says what it lacks. `caveats` repeats those of
these sentences that every such answer has, whatever the client does. `checked` says what was examined.
"""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import batched
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.formats.spreadsheet import csv_lines
from conclave.sdk.engine import PLACEHOLDER, compile_pattern
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.sdk.fields.descriptions import Field
from conclave.ui import csrf, filters
from conclave.ui.addresses import address_of
from conclave.ui.client import Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import Form, references
from conclave.ui.navigation import AUDIT_SEARCH, PEOPLE, PERSON, POLICIES, WHO

ROWS_MAX: Final = 500
"""Limit of the rows in one table on a page, and in one step of a download."""
MEMBER: Final = Field(
    "name",
    label="Person or application",
    description="If one is not offered, type its method and name, such as `approle/shop`.",
    refers_to=references.ANYBODY,
)
_FIRST_COLUMNS: Final = ("kind", "login", "name", "time", "who")
_ASKED_BY_GET: Final = (AUDIT_SEARCH, PERSON, WHO)


class Answer(NamedTuple):
    """The response to a question, or the mistake in it. Without a question, all is empty."""

    data: Mapping[str, Any] = {}
    warnings: Sequence[str] = ()
    error: str = ""

    @property
    def status(self) -> int:
        return 400 if self.error else 200

    @property
    def gaps(self) -> list[str]:
        """What the answer lacks, and its reader can do something about."""
        return [each for each in self.data.get("incomplete", ()) if each not in self.data.get("caveats", ())]

    @property
    def notes(self) -> list[str]:
        """The limits that every such answer has, and what was checked."""
        return [*self.data.get("caveats", ()), *self.data.get("checked", ())]


async def ask(ctx: PageContext, path: str, fields: Mapping[str, Any]) -> Answer:
    """Send a question. The answer's warnings leave out the sentences that it already has in `incomplete`."""
    try:
        if path in _ASKED_BY_GET:
            reply = await ctx.api.call("GET", path, query=fields)
        else:
            reply = await ctx.api.write(path, fields)
    except InvalidRequest as error:
        return Answer(error=filters.message(error))
    return Answer(reply.data, [each for each in reply.warnings if each not in reply.data.get("incomplete", ())])


async def grants_of(ctx: PageContext, group: str) -> list[dict[str, Any]]:
    """Return the grants of a group; none if the token may not list them."""
    if (await ctx.api.permissions([POLICIES])).allows(POLICIES, "list"):
        with suppress(InvalidRequest, PermissionDenied):
            return list((await ctx.api.read("sys/access/grants", group=group))["grants"])
    return []


async def download(answer: Answer, name: str) -> Response:
    """Respond with a `csv_file`."""
    filename, content = await csv_file(answer, name)
    return Response(
        content, media_type="text/csv", headers={"content-disposition": f'attachment; filename="{filename}"'}
    )


async def csv_file(answer: Answer, name: str) -> tuple[str, str]:
    """Return the name and the content of a file with one list of an answer. The name says if the answer is incomplete.

    Raises:
        InvalidRequest: the question was rejected, or its answer has no such list.
    """
    rows = answer.data.get(name)
    if not isinstance(rows, list) or name in ("incomplete", "caveats", "checked"):
        raise InvalidRequest(answer.error or "there is no such list to download")
    names = list(rows[0]) if rows else []
    columns = [each for each in names if each in _FIRST_COLUMNS]
    columns += [each for each in names if each not in _FIRST_COLUMNS]
    pieces = [csv_lines([columns])]
    for batch in batched(rows, ROWS_MAX, strict=False):
        pieces.append(csv_lines([_cell(row.get(column)) for column in columns] for row in batch))
        await asyncio.sleep(0)  # Other requests run between the pieces.
    filename = f"incomplete-{name}.csv" if answer.gaps else f"{name}.csv"
    return filename, "".join(pieces)


def _cell(value: Any) -> str:
    if isinstance(value, dict):
        return ": ".join(map(_cell, value.values()))
    if isinstance(value, list):
        return "; ".join(map(_cell, value))
    return "" if value is None else str(value)


def person_address(ctx: PageContext, permissions: Permissions, name: str) -> str:
    """Return the address of a person's page; empty if the token may not open it. `permissions` must cover `PERSON`."""
    return ctx.url(PERSON, name=name) if name and permissions.allows(PERSON, "read") else ""


def identity_address(ctx: PageContext, permissions: Permissions, path: str) -> str:
    """Return the address of an entity or a group; empty if the token may not read it.

    For an entity, it is that of the person's page, if the token may open that.
    """
    if not permissions.allows(path, "read"):
        return ""
    entity_id = path.removeprefix(PEOPLE) if path.startswith(PEOPLE) else ""
    return person_address(ctx, permissions, entity_id) or ctx.url(path)


async def search_address(ctx: PageContext, permissions: Permissions, field: str, value: str, **more: str) -> str:
    """Return the address of an audit search for a `path` or `who` of this namespace; empty if the token may not search.

    `permissions` must cover `AUDIT_SEARCH`. Only the root namespace has that route. So a session of another namespace cannot
    search, and on a page of another namespace, the permission is asked for at the root.
    """
    if ctx.session is None or ctx.session.namespace:
        return ""
    if ctx.namespace:
        value = f"{ctx.namespace}/{value}"
        permissions = await ctx.api.using(namespace="").permissions([AUDIT_SEARCH])
    may_search = permissions.allows_with_sudo(AUDIT_SEARCH, "read")
    return address_of(AUDIT_SEARCH, "", **{field: value}, **more) if may_search else ""


def main_use(ctx: PageContext) -> dict[str, str]:
    """Return the typical request for the page's object, to ask who may make it; empty if grants do not cover the object.

    That is the first capability in the first rule of the lowest level of a grant. The object's name takes the place of the
    rule's placeholder. For the secret "secret/shop/db" in kv version 2, it is a read of "secret/data/shop/db".
    """
    for kind in ctx.mount.engine.grantable if ctx.mount.engine else ():
        if found := compile_pattern(kind.pattern).fullmatch(ctx.path[len(ctx.mount.path) :]):
            object_name = found[1]  # the value of the pattern's only placeholder
            rule, capabilities = next(each for rules in kind.levels.values() for each in rules.items())
            start, _, end = PLACEHOLDER.sub("*", rule).partition("*")
            return {"operation": capabilities.split()[0], "path": ctx.mount.path + start + object_name + end}
    return {}


async def review(ctx: PageContext, form: Form, route: str, fields: Mapping[str, Any]) -> Response | None:
    """Make a change to grants or members, which takes two submissions of its form.

    The first is a dry run, and returns `review_page`. That page submits the form again, with the field `reviewed`, and the
    change is then made. The result is None if the route rejects the fields; `form` then has the error.
    """
    is_reviewed = "reviewed" in ctx.form
    try:
        found = (await ctx.api.write(route, {**fields, "dry_run": not is_reviewed})).data
    except InvalidRequest as error:
        form.reject(error)
        return None
    if is_reviewed:
        # The notice has only the summary. The page of the dry run has shown the notes, and a notice would cut them off.
        return ctx.redirect(ctx.address, found["summary"])
    return review_page(ctx, Answer(found))


def review_page(ctx: PageContext, answer: Answer) -> Response:
    """Return the page of a dry run. Its button submits the same form again, with the field `reviewed`."""
    typed = {name: value for name, value in ctx.form.items() if name != csrf.FIELD}
    return ctx.render("access/review.html", answer=answer, result=result_of(answer.data), typed=typed, current_tab="")


def result_of(found: Mapping[str, Any]) -> str:
    """Return the summary of a change, without the words that mark a dry run in the audit log."""
    return str(found["summary"]).removeprefix("Dry run: ")
