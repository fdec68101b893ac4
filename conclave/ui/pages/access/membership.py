"""What the pages that fill a group share: the group's own page, New group and New team.

They never write a group's list of people. They call the routes of `group add-member` and `group remove-member`, which also
take a user that has never logged in, and tell what a change does.

An `Answer` holds the response of such a route. Its data has `changed`, the rows of `changes`, and sentences in `notes`,
`incomplete` and `caveats`. The *gaps* are those sentences of `incomplete` that the reader can do something about.
"""

from typing import Any, Final

from msgspec import structs

from conclave.sdk.errors import InvalidRequest
from conclave.sdk.names import GRANT_GROUPS
from conclave.ui.context import PageContext
from conclave.ui.forms import references
from conclave.ui.pages import answers

ADD: Final = "sys/access/add-member"
REMOVE: Final = "sys/access/remove-member"
MEMBERS: Final = structs.replace(answers.MEMBER, name="members", label="Members", kind="array", item_kind="string")

type Member = dict[str, str]
"""The fields of those routes that name a member: `name`, and perhaps `provider`."""


def check_group_name(name: str) -> None:
    """Check the new name of a group.

    Raises:
        InvalidRequest: it is reserved.
    """
    if name.lower().startswith(GRANT_GROUPS):
        raise InvalidRequest(f'name cannot start with "{GRANT_GROUPS}", which is reserved; choose another')


async def member_in(ctx: PageContext, text: str) -> Member:
    """Return the member that a typed or chosen text names. Pages show a person as "alice (ldap)", so that is a name, too.

    Raises:
        InvalidRequest: several entities are shown with this text.
    """
    # A chosen option, "alice (ldap) <entity_1>", contains a unique name. A typed "alice (ldap)" has to be looked up.
    name = references.name_in(text)
    is_typed = name == text
    if is_typed and text.endswith(")"):
        options = await references.options_for(ctx, ctx.path, references.ANYBODY, [text])
        if found := references.Index(options or ()).find(text):
            name = found.id
    return {"name": name}


async def preview(ctx: PageContext, group: str, member: Member, *, creates: bool = False) -> answers.Answer:
    """Return the dry run of a new member; with `creates`, the group need not exist.

    Raises:
        RequestError: the route rejects the member.
    """
    reply = await ctx.api.write(ADD, {"group": group, **member, "create": creates, "dry_run": True})
    return answers.Answer(reply.data)


def needs_review(answer: answers.Answer) -> bool:
    """Tell whether `group add-member` would ask for a confirmation before this change."""
    return bool(answer.data["changed"] and (answer.data["notes"] or answer.gaps))


def combined(found: list[answers.Answer]) -> answers.Answer:
    """Return the responses to several changes as one."""
    data: dict[str, Any] = {
        "summary": " ".join(answers.result_of(each.data) for each in found),
        "changed": any(each.data["changed"] for each in found),
        "changes": [row for each in found for row in each.data["changes"]],
    }
    for name in ("notes", "incomplete", "caveats"):
        texts = [text for answer in found for text in answer.data[name]]
        data[name] = list(dict.fromkeys(texts))
    return answers.Answer(data)
