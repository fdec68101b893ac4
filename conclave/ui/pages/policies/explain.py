"""The page that shows who may make a request, and why.

Its form has a path, an operation, and `who`: the kind of *subject* to ask about, a key of `SUBJECTS`. That selects the route
of the API that answers:

    everybody      sys/access/who          all who may make the request; `?csv=` downloads them
    each-policy    sys/policies/access     the result for each policy
    any other      sys/policies/explain    the rules that decide for one subject, which the form's `name` identifies
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.sdk.engine import Operation
from conclave.sdk.errors import InvalidRequest
from conclave.ui import filters
from conclave.ui.client import Permissions, encode_json
from conclave.ui.context import PageContext
from conclave.ui.navigation import PERSON, POLICIES, WHO
from conclave.ui.pages import answers
from conclave.ui.pages.policies.documents import ACCESS, EXPLAIN
from conclave.ui.routing import page

EVERYBODY: Final = "everybody"
EACH_POLICY: Final = "each-policy"
ROUTES: Final = {EVERYBODY: WHO, EACH_POLICY: ACCESS}
"""The subjects with routes of their own; all others are sent to `EXPLAIN`."""
SUBJECTS: Final = {
    EVERYBODY: "Everybody",
    EACH_POLICY: "Each policy",
    "me": "My token",
    "entity": "A person",
    "accessor": "An accessor",
    "policies": "Some policies",
}
_ENTITY_ID: Final = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-\S+")
"""Tells an entity's id from its name. Unlike a name, an id is explained without the right to read the entity."""


@page(EXPLAIN)
@page(WHO)
async def explain_access(ctx: PageContext) -> Response:
    permissions = await ctx.api.permissions([WHO, ACCESS, EXPLAIN, PERSON, POLICIES])
    offered = _offered_subjects(permissions)
    typed = clean_value(ctx.query.get("path", ""))
    operation = ctx.query.get("operation") or Operation.READ.value
    request = {"operation": operation, "path": typed}
    who = _chosen_subject(ctx.query.get("who", ""), offered)
    answer = answers.Answer()
    subject = {}
    try:
        if typed or not offered:  # A token that may ask nothing asks anyway, so that the page shows the denial.
            subject = _subject(who, clean_value(ctx.query.get("name", "")))
            question: dict[str, Any] = {**request, **subject}
            if who == EVERYBODY and "csv" not in ctx.query:
                question["limit"] = answers.ROWS_MAX
            answer = await answers.ask(ctx, ROUTES.get(who, EXPLAIN), question)
    except InvalidRequest as rejection:
        answer = answers.Answer(error=filters.message(rejection))
    if who == EVERYBODY and (wanted := ctx.query.get("csv")):
        return await answers.download(answer, wanted)
    readable = None
    if answer.data and who not in ROUTES:  # The explanation for one subject links to its policies.
        readable = await _readable_policies(ctx, answer.data)
    # With `flags` and `body`, the page shows the same question as a command and as a request to the API.
    return ctx.render(
        "policies/explain.html",
        status=answer.status,
        subjects={each: SUBJECTS[each] for each in offered},
        operations=list(Operation),
        typed=typed,
        request=request,
        who=who,
        flags=_flags(subject),
        body=encode_json(request | subject).decode(),
        answer=answer,
        found=answer.data,
        readable=readable,
        can_list=permissions.allows(POLICIES, "list"),
        can_show_people=permissions.allows(PERSON, "read"),
    )


def _offered_subjects(permissions: Permissions) -> list[str]:
    """Return the subjects that the token may ask about, in the order of `SUBJECTS`."""
    offered = []
    for who in SUBJECTS:
        capability = "read" if who == EVERYBODY else "update"
        if permissions.allows(ROUTES.get(who, EXPLAIN), capability):
            offered.append(who)
    return offered


def _chosen_subject(wanted: str, offered: list[str]) -> str:
    """Return the wanted subject; the first offered one by default. `EACH_POLICY` stands in for a forbidden `EVERYBODY`."""
    if not wanted:
        return offered[0] if offered else "me"
    if wanted == EVERYBODY and EVERYBODY not in offered and EACH_POLICY in offered:
        return EACH_POLICY
    return wanted


def _subject(who: str, name: str) -> dict[str, Any]:
    """Return the fields that name a subject to the API.

    Raises:
        InvalidRequest: the name is missing.
    """
    if who in (*ROUTES, "me"):
        return {}
    if who not in SUBJECTS:
        raise InvalidRequest("choose whose access to explain")
    if not name.strip(", "):
        raise InvalidRequest("enter the person, the accessor or the policies to explain")
    if who == "policies":
        names = [clean_value(each) for each in name.split(",")]
        return {"policies": [each for each in names if each]}
    if who == "accessor":
        return {"accessor": name}
    if _ENTITY_ID.fullmatch(name):
        return {"entity_id": name}
    return {"name": name}


def _flags(subject: dict[str, Any]) -> list[str]:
    """Return the flags that name a subject to `conclave policy explain`."""
    if "policies" in subject:
        return [f"-policy={name}" for name in subject["policies"]]
    return [f"-{field.replace('_', '-')}={value}" for field, value in subject.items()]


async def _readable_policies(ctx: PageContext, explained: Mapping[str, Any]) -> set[str]:
    """Return the policies to link to; none for a token from another namespace, whose policies are there."""
    if explained.get("policy_namespace", "").strip("/") != ctx.namespace:
        return set()
    permissions = await ctx.api.permissions(POLICIES + name for name in explained["policies"])
    return {name for name in explained["policies"] if permissions.allows(POLICIES + name, "read")}
