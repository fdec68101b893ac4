"""Two pages: all access of one person or application, and the revocation of that access.

Each passes the typed name to the API, which finds the person (`system/access/people.py`). An `Answer` is the API's response,
or its reason for rejecting the name; an empty `Answer` means that nothing was asked. `PERSON` is the path of both the first
page and its API route.
"""

from typing import Final

from starlette.responses import Response

from conclave.formats.text import clean_value
from conclave.ui.context import PageContext
from conclave.ui.navigation import AUDIT_SEARCH, PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.access import related
from conclave.ui.routing import action, page

_REVOKE: Final = "sys/access/revoke"


@page(PERSON)
async def show_person(ctx: PageContext) -> Response:
    name = clean_value(ctx.query.get("name", ""))
    answer = answers.Answer()
    permissions = await ctx.api.permissions([PERSON, AUDIT_SEARCH, _REVOKE])
    # A client without the right asks even without a name, so that it gets the API's denial instead of an empty form.
    if name or not permissions.allows(PERSON, "read"):
        answer = await answers.ask(ctx, PERSON, {"name": name})
    if wanted := ctx.query.get("csv"):  # the name of one list in the answer
        return await answers.download(answer, wanted)
    policies = [each["name"] for each in answer.data.get("policies", ())]
    links = await related.policy_links(ctx, await ctx.api.permissions(related.policy_paths(policies)), policies)
    return ctx.render(
        "access/person.html",
        status=answer.status,
        name=name,
        answer=answer,
        policies={each.text: each for each in links},
        search_address=await answers.search_address(ctx, permissions, "who", name),
        can_revoke=permissions.allows(_REVOKE, "update"),
    )


@page(_REVOKE)
@action(_REVOKE, "revoke")
async def revoke(ctx: PageContext) -> Response:
    """Show a dry run for a GET, and revoke for a POST.

    No API call follows the revocation, because it may have ended the session's own token.
    """
    name = clean_value(ctx.query.get("name", ""))
    person_address = answers.person_address(ctx, await ctx.api.permissions([PERSON]), name)
    fields = {"name": name, "dry_run": not ctx.is_post, "allow_self": "allow_self" in ctx.form}
    answer = await answers.ask(ctx, _REVOKE, fields) if name else answers.Answer()
    # The list `remaining` is offered as a CSV file: its name and its content. The page embeds that content, because a link
    # to fetch it would have to revoke again.
    file = await answers.csv_file(answer, "remaining") if answer.data.get("remaining") else ("", "")
    values = {"file": file, "name": name, "answer": answer, "person_address": person_address}
    return ctx.render("access/revoke.html", status=answer.status, **values)
