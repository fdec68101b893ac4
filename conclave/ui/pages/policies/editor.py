"""The editor of a policy. It saves only over the version that it has shown, after showing warnings and effects.

*Findings* are the errors and warnings in the policy's text (`findings.py`). The *preview* is the response of `DRY_RUN`, which
tells how the change would affect access.

A save with warnings or with a notable preview first only shows them, and a second save goes through. The server stores
nothing in between. Instead, the form has two hidden fields: `seen` has the `Draft.digest` of the warnings that were shown,
and `previewed` has the `Draft.fingerprint` of the change whose preview was shown.
"""

import difflib
import hashlib
from dataclasses import dataclass, field
from typing import Any, Final

from starlette.responses import Response

from conclave.core.policy.store import RESERVED
from conclave.formats.text import clean_value, plain_lines, unseen_in
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.ui import filters
from conclave.ui.context import PageContext
from conclave.ui.navigation import POLICIES
from conclave.ui.pages import answers
from conclave.ui.pages.policies.documents import POLICY, read_policy
from conclave.ui.pages.policies.findings import Finding, findings_of, lines_of
from conclave.ui.routing import action, page

DRY_RUN: Final = "sys/policies/dry-run"
COMPARED_LINES_MAX: Final = 500
"""The time to compare two texts grows faster than their length; of longer ones, a conflict shows the saved text."""
_VERSION_DIGITS_MAX: Final = 18
"""Such a number fits into 64 bits."""
STARTING_TEXT: Final = """\
# A rule grants capabilities on a path of the API; everything else is denied.
# "*" at the end matches any rest, and "+" matches one segment.
# Capabilities: create, read, update, patch, delete, list, scan, recover, subscribe, sudo, deny.

# Read the secrets below {mount}my-app/.
path "{mount}data/my-app/*" {{
  capabilities = ["read"]
}}

# List their names, and see their versions.
path "{mount}metadata/my-app/*" {{
  capabilities = ["read", "list"]
}}
"""


@dataclass
class Draft:
    """The content of the editor.

    Attributes:
        version: the policy's version that saving replaces; 0 if the policy must not exist.
        findings: None if the text could not be checked.
        errors: by the name of their field; "" for the whole form.
        rival: the record that somebody else has saved meanwhile.
        since: the period whose requests the dry run judges.
        preview: the dry run, if it is shown.
    """

    name: str
    text: str
    is_new: bool
    version: int = 0
    expiration: str = ""
    findings: list[Finding] | None = None
    errors: dict[str, str] = field(default_factory=dict)
    rival: dict[str, Any] | None = None
    since: str = ""
    preview: answers.Answer | None = None

    @property
    def question(self) -> dict[str, str]:
        """The fields of its dry run."""
        return {"name": self.name, "policy": self.text} | ({"since": self.since} if self.since else {})

    @property
    def fingerprint(self) -> str:
        """Identifies the change that a preview has shown."""
        return hashlib.sha256(repr((self.name, self.version, self.text, self.since)).encode()).hexdigest()

    @property
    def digest(self) -> str:
        """Identifies the warnings, wherever their lines have moved; empty if there are none."""
        messages = [each.message for each in self.findings or ()]
        return hashlib.sha256("\n".join(messages).encode()).hexdigest()[:16] if messages else ""

    @property
    def changes(self) -> list[str]:
        """The lines of a unified diff from the rival's text to this one; empty if they are too long, or equal."""
        theirs = lines_of(self.rival["policy"] if self.rival else "")
        mine = lines_of(self.text)
        if max(len(theirs), len(mine)) > COMPARED_LINES_MAX:
            return []
        return list(difflib.unified_diff(theirs, mine, lineterm=""))[2:]  # The first two lines would name the files.


@page("sys/policies/acl", view="new")
async def new_policy(ctx: PageContext) -> Response:
    mount = next((each.path for each in ctx.mounts.first if each.kind == "kv-v2"), "secret/")
    return await _editor(ctx, await _checked(ctx, Draft("", STARTING_TEXT.format(mount=mount), is_new=True)))


@page(POLICY, view="edit")
async def edit_policy(ctx: PageContext, name: str) -> Response:
    saved = await read_policy(ctx, name)
    if saved["name"] in RESERVED:
        raise InvalidRequest(f'the policy "{saved["name"]}" cannot be changed')
    expiration = saved.get("expiration", "")
    draft = Draft(saved["name"], saved["policy"], is_new=False, version=saved["version"], expiration=expiration)
    return await _editor(ctx, await _checked(ctx, draft))


@action(POLICY, "check")
async def check_draft(ctx: PageContext, name: str) -> Response:
    return await _editor(ctx, await _checked(ctx, _submitted(ctx, name)))


@action(POLICY, "download")
async def download_preview(ctx: PageContext, name: str) -> Response:
    answer = await answers.ask(ctx, DRY_RUN, _submitted(ctx, name).question)
    return await answers.download(answer, ctx.form.get("csv", ""))


@action(POLICY, "preview")
@action(POLICY, "save")
async def save_draft(ctx: PageContext, name: str) -> Response:
    draft = await _checked(ctx, _submitted(ctx, name))
    if not draft.name:
        draft.errors["name"] = "a policy needs a name"
    elif draft.is_new and (unseen := unseen_in(draft.name)):
        draft.errors["name"] = f"this name {unseen}"
    if any(each.kind == "error" for each in draft.findings or ()):
        draft.errors["policy"] = "the policy is not saved, because it has an error"
    if not draft.errors:
        draft.preview = await _preview(ctx, draft)
    if "policy" not in draft.errors and _has_unseen_warnings(ctx, draft):
        draft.errors["policy"] = "the policy is not saved yet; correct the warnings, or save again to keep them"
    if draft.errors or draft.preview:
        return await _editor(ctx, draft, 400 if draft.errors else 200)
    path = POLICIES + draft.name
    body = {"policy": draft.text, "cas": draft.version or -1}  # A negative `cas` requires that no such policy exists.
    if draft.expiration:
        body["expiration"] = draft.expiration
    else:
        body["ttl"] = 0  # This removes an earlier expiration.
    try:
        reply = await ctx.api.write(path, body)
    except InvalidRequest as error:
        return await _rejected(ctx, draft, filters.message(error))
    can_read = (await ctx.api.permissions([path])).allows(path, "read")
    return ctx.redirect(ctx.url(path if can_read else ""), f"The policy {draft.name} is saved.", reply.warnings)


def _has_unseen_warnings(ctx: PageContext, draft: Draft) -> bool:
    """Whether a draft has warnings, and the submitted form has not shown the same ones."""
    return draft.digest not in ("", ctx.form.get("seen"))


async def _preview(ctx: PageContext, draft: Draft) -> answers.Answer | None:
    """Return the dry run if it was asked for, or once before saving a change that may affect somebody."""
    is_asked = ctx.form["action"] == "preview"
    if not is_asked:
        was_shown = ctx.form.get("previewed") == draft.fingerprint
        if was_shown or not await _may_preview(ctx, draft):
            return None
    try:
        answer = await answers.ask(ctx, DRY_RUN, draft.question)
    except RequestError as error:  # A failed dry run must not keep anybody from saving.
        answer = answers.Answer(error=f"the effects are unknown: {filters.message(error)}")
    if is_asked or _is_notable(draft, answer):
        return answer
    return None


def _is_notable(draft: Draft, answer: answers.Answer) -> bool:
    """Whether a person should see a dry run before the draft is saved."""
    effects = answer.data
    has_failed = not effects
    if draft.is_new:
        if has_failed or effects["exists"]:  # The name may be invalid or taken, and saving will report that.
            return False
        return bool(effects["changes"])
    # `gaps` are the parts that the dry run could not examine. With `since`, the person has asked about past requests.
    return has_failed or bool(effects["changes"] or answer.gaps or draft.since)


async def _may_preview(ctx: PageContext, draft: Draft) -> bool:
    permissions = await ctx.api.permissions([DRY_RUN, POLICIES + draft.name])
    may_read = permissions.allows(POLICIES + draft.name, "read")
    return permissions.is_known and may_read and permissions.allows(DRY_RUN, "update")


def _submitted(ctx: PageContext, name: str) -> Draft:
    """Return the draft in the submitted form. The address has no name if the policy is new."""
    is_new = not name
    if is_new:
        name = clean_value(ctx.form.get("name", ""))
    version = ctx.form.get("version", "")
    has_version = not is_new and version.isdecimal() and len(version) <= _VERSION_DIGITS_MAX
    return Draft(
        name=name.lower().strip("/"),
        text=plain_lines(ctx.form.get("policy", "")),
        is_new=is_new,
        version=int(version) if has_version else 0,
        expiration=clean_value(ctx.form.get("expiration", "")),
        since=clean_value(ctx.form.get("since", "")),
    )


async def _checked(ctx: PageContext, draft: Draft) -> Draft:
    draft.findings = await findings_of(ctx.api, draft.text)
    return draft


async def _rejected(ctx: PageContext, draft: Draft, message: str) -> Response:
    """Show a rejection beside its field. After a conflict, the next save replaces the version that is now shown."""
    if not message.startswith("check-and-set"):
        if "expiration" in message:
            draft.errors["expiration"] = message.removeprefix('error converting input for field "expiration": ')
        else:
            is_about_name = draft.is_new and not message.startswith("failed to parse")
            draft.errors["name" if is_about_name else "policy"] = message
        return await _editor(ctx, draft, 400)
    if draft.is_new:
        draft.errors["name"] = "a policy with this name exists already"
    else:
        draft.rival = await ctx.api.try_read(POLICIES + draft.name)
        draft.version = draft.rival["version"] if draft.rival else 0
        if draft.rival is None:
            draft.errors[""] = "this policy was deleted while you were editing it; saving again creates it anew"
    return await _editor(ctx, draft, 409)


async def _editor(ctx: PageContext, draft: Draft, status: int = 200) -> Response:
    permissions = await ctx.api.permissions([POLICIES, DRY_RUN])
    return ctx.render(
        "policies/editor.html",
        status=status,
        draft=draft,
        can_list=permissions.allows(POLICIES, "list"),
        can_preview=permissions.allows(DRY_RUN, "update"),
    )
