"""The second step of a login with MFA. An encrypted cookie holds the unfinished login; a wrong code can be retyped."""

import re
from typing import Final

from starlette.responses import Response

from conclave.api.protocol.envelope import STATUS
from conclave.formats.text import one_word
from conclave.sdk.errors import InvalidRequest, PermissionDenied, RequestError, kind_of
from conclave.ui import filters
from conclave.ui.addresses import LOGIN_PATH
from conclave.ui.context import PageContext
from conclave.ui.pages.login import attempts, form
from conclave.ui.pages.login.attempts import MFA_COOKIE, UnfinishedLogin
from conclave.ui.routing import action, page

_EXPIRED: Final = "the time for the one-time code is over; sign in again"
_REASONS: Final = {
    "failed to validate": "this code is wrong; type the one that your app shows now",
    "MFA secret not present": "you have no authenticator for this method; ask an administrator to set one up",
    "maximum TOTP validation attempts exceeded": "too many wrong codes{rest}",
}
"""The text that the page shows, by the start of the API's reason. `{rest}` stands for the remainder of that reason."""


@page(LOGIN_PATH, view="mfa", authenticated=False)
async def code_page(ctx: PageContext) -> Response:
    unfinished = ctx.cookies.get(MFA_COOKIE, UnfinishedLogin)
    if unfinished is None:
        return ctx.redirect(ctx.url(LOGIN_PATH))
    return _render(ctx, unfinished)


@action(LOGIN_PATH, "mfa", authenticated=False)
async def validate_codes(ctx: PageContext) -> Response:
    unfinished = ctx.cookies.get(MFA_COOKIE, UnfinishedLogin)
    if unfinished is None:
        return await form.blank(ctx, InvalidRequest(_EXPIRED))
    codes = _typed_codes(ctx, unfinished)
    # Each constraint names some methods, and needs a code for one of them.
    if any(codes.keys().isdisjoint(method_ids) for method_ids in unfinished.constraints):
        return _render(ctx, unfinished, InvalidRequest("a code is missing"))
    body = {"mfa_request_id": unfinished.request_id, "mfa_payload": {each: [code] for each, code in codes.items()}}
    try:
        reply = await unfinished.attempt.client(ctx).write("sys/mfa/validate", body)
        return await attempts.proceed(ctx, unfinished.attempt, reply.auth)
    except RequestError as error:
        message = filters.message(error)
        # The form is shown again after a wrong code ("failed to satisfy …"), and after a failure such as an outage. Any other
        # rejection ends this login.
        is_rejection = isinstance(error, (InvalidRequest, PermissionDenied))
        can_retry = not is_rejection or message.startswith("failed to satisfy")
        if can_retry:
            tried_methods = {method_id: unfinished.methods[method_id] for method_id in codes}
            return _render(ctx, unfinished, error, _problems(message, tried_methods))
        ctx.cookies.delete(MFA_COOKIE)
        shown = InvalidRequest(_EXPIRED) if message == "invalid request ID" else error
        return await form.rejected(ctx, unfinished.attempt, shown)


def _typed_codes(ctx: PageContext, unfinished: UnfinishedLogin) -> dict[str, str]:
    """Return the codes that are filled in, by the ids of their methods."""
    codes = {}
    for method_id in unfinished.methods:
        if code := one_word(ctx.form.get(f"code.{method_id}", "")):
            codes[method_id] = code
    return codes


def _problems(message: str, methods: dict[str, str]) -> dict[str, str]:
    """Return the reasons that a rejection gives for these methods, by their ids.

    The message looks like `failed to satisfy enforcement NAME. error: method "a": REASON; method "b": REASON`.
    """
    problems = {}
    for method_id, name in methods.items():
        if found := re.search(rf'method "{re.escape(name)}": (.*?)(?:; method "|\Z)', message):
            problems[method_id] = _reworded(found[1])
    return problems


def _reworded(reason: str) -> str:
    for start, wording in _REASONS.items():
        if reason.startswith(start):
            return wording.format(rest=reason.removeprefix(start))
    return reason


def _render(
    ctx: PageContext,
    unfinished: UnfinishedLogin,
    error: RequestError | None = None,
    problems: dict[str, str] | None = None,
) -> Response:
    """Return the form for the codes. `problems` explain the error for each method, and are shown in its place."""
    method_ids = dict.fromkeys(method_id for constraint in unfinished.constraints for method_id in constraint)
    return ctx.render(
        "login/mfa.html",
        status=STATUS[kind_of(error)] if error else 200,
        unfinished=unfinished,
        method_ids=list(method_ids),
        problems=problems or {},
        error=form.explained(error) if error and not problems else "",
    )
