"""sys/events/webhooks: the settings of webhooks, their status, their secrets, and test deliveries.

A webhook posts events to a URL, the *receiver*, and signs them with its secrets. These handlers change the stored settings;
the leader's service in `webhooks/` reads the event log and delivers. A *gap* is a period whose events the receiver has
missed.

A webhook outlives the token that writes it, so writing needs `sudo`, as an orphan token does. The webhook remembers its
*writers*, and gets only the events that all of them may see (`webhooks/permissions.py`).
"""

import base64
import re
from dataclasses import dataclass
from typing import Annotated, Any, Final

from msgspec import Meta, Struct, structs

from conclave.core.context.request_context import RequestContext, core_context
from conclave.core.events.demand import want_events
from conclave.core.events.log import EventLog
from conclave.core.policy.store import PolicyStore
from conclave.formats.duration_fields import Seconds
from conclave.formats.durations import NANOSECONDS
from conclave.formats.redaction import HIDDEN
from conclave.formats.text import clean_value
from conclave.formats.timestamps import rfc3339
from conclave.sdk.auth.token_fields import POLICIES_MAX
from conclave.sdk.engine import MountContext, Response, Step, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound, PermissionDenied, TooManyRequests, Unavailable
from conclave.sdk.fields.marks import MULTILINE, POLICY_NAMES, common, keeps_omitted, redacted_in_reads
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_page
from conclave.system.events.webhooks.records import (
    DIRECTORY,
    TIMEOUT_SECONDS,
    Gap,
    Secret,
    Webhook,
    WebhookStore,
    progress_of,
)
from conclave.system.events.webhooks.service import Webhooks
lazy from conclave.system.events.selection import Selection
lazy from conclave.system.events.webhooks.messages import trial_message
lazy from conclave.system.events.webhooks.permissions import acls_of, may_see_nothing, with_writer
lazy from conclave.system.events.webhooks.receiver import Receiver, check_authorities
lazy from conclave.system.events.webhooks.urls import Url

NAME_CHARACTERS_MAX: Final = 128
CA_CHARACTERS_MAX: Final = 64 * 1024
OVERLAP_SECONDS_MAX: Final = 30 * 24 * 3600
TIMEOUT_SECONDS_MAX: Final = 300
"""An attempt of a delivery must not last longer, because a change of the webhook takes effect only after that attempt."""
SECRETS_MAX: Final = 4
"""The secrets that sign at the same time: the current one, and earlier ones during the overlap of their rotations."""
KEY_BYTES: Final = 32
_NAME: Final = re.compile(rf"\w[\w.-]{{0,{NAME_CHARACTERS_MAX - 1}}}", re.ASCII)


@common("url", "event_types", "paths")
@keeps_omitted
class WebhookWrite(Struct):
    """The settings of a webhook; those that are not sent stay."""

    url: Annotated[
        str | None,
        Meta(
            description="Required for a new webhook. Where events are posted; the server's configuration must allow it."
        ),
        redacted_in_reads(HIDDEN),
    ] = None
    event_types: Annotated[
        list[str] | None, Meta(description="Patterns of the types to send, such as `kv-v2/*`; all by default.")
    ] = None
    paths: Annotated[
        list[str] | None, Meta(description="Patterns of the paths to send, such as `secret/data/*`; all by default.")
    ] = None
    filter: Annotated[
        str | None, Meta(description="An expression that events must satisfy, like `filter` of `sys/events/subscribe`.")
    ] = None
    policies: Annotated[
        list[str] | None,
        Meta(
            description="Send only events that these policies allow. Everybody who has written the webhook must also "
            "be allowed to see them."
        ),
        POLICY_NAMES,
    ] = None
    ca_cert: Annotated[
        str | None, Meta(description="The CAs of the receiver, in PEM; the system's by default."), MULTILINE
    ] = None
    timeout: Annotated[
        Seconds | None,
        Meta(description="How long an attempt may take; `30s` by default."),
    ] = None
    replace_writers: Annotated[
        bool,
        Meta(description="Forget who wrote the webhook earlier, so that their permissions stop limiting its events."),
    ] = False


class SecretRotation(Struct):
    overlap: Annotated[Seconds, Meta(description="How long earlier secrets still sign; 0 retires them at once.")] = (
        24 * 3600
    )


class Skip(Struct):
    id: Annotated[str, Meta(description="Skip only if this is still the `failing_id` in the webhook's `status`.")] = ""


@dataclass
class WebhookOperations:
    """The webhooks' part of `sys/`."""

    webhooks: Webhooks

    @operation("events/webhooks", list=Page, works=Works.IN_NAMESPACES)
    @hints(title="Webhooks")
    def list_webhooks(self, ctx: RequestContext, body: Page) -> Response:
        """List the names of all webhooks."""
        return list_page(ctx.storage, DIRECTORY, body)

    @operation("events/webhooks/{name}", read=True, works=Works.IN_NAMESPACES)
    def read_webhook(self, ctx: RequestContext, name: str) -> Response:
        """Show a webhook, without its secret."""
        webhook = _existing(ctx, name)
        return Response(
            {
                "ca_cert": webhook.ca_cert,
                "event_types": webhook.event_types,
                "filter": webhook.filter,
                "paths": webhook.paths,
                "paused": webhook.is_paused,
                "policies": webhook.policies,
                "previous_secret_expires": _overlap_end(ctx, webhook),
                "timeout": webhook.timeout_seconds,
                "url": Url.parse(webhook.url).shown,
                "writers": [
                    {"display_name": each.display_name, "entity_id": each.entity_id, "policies": each.policies}
                    for each in webhook.writers
                ],
            }
        )

    @operation("events/webhooks/{name}", update=WebhookWrite, sudo=True, works=Works.IN_NAMESPACES)
    async def write_webhook(self, ctx: RequestContext, name: str, body: WebhookWrite) -> Step:
        """Create or change a webhook. Only the response to its creation has its secret."""
        if not _NAME.fullmatch(name):
            raise InvalidRequest(
                f"a webhook's name has at most {NAME_CHARACTERS_MAX} letters, digits, `_`, `-` and `.`"
            )
        # This result only serves the checks. Other requests may run during the waits below, so `_store_webhook` applies the
        # body again, to the webhook as it is then.
        checked = self._changed(ctx, WebhookStore(ctx.view).get(name), body)
        if body.ca_cert and checked.ca_cert:
            await ctx.in_thread(lambda: check_authorities(checked.ca_cert))
        # A new webhook starts at the *head*, the newest position in the event log. An empty log has none.
        if EventLog(ctx.view).head() is None:
            await ctx.atomically(_start_recording)
        return lambda step: self._store_webhook(core_context(step), name, body)

    def _store_webhook(self, ctx: RequestContext, name: str, body: WebhookWrite) -> Response:
        store = WebhookStore(ctx.view)
        before = store.get(name)
        webhook = self._changed(ctx, before, body)
        self._warn_of_permissions(ctx, webhook)
        if before is not None:
            store.update(name, webhook)
            return Response()
        head = EventLog(ctx.view).head()
        if head is None:
            raise Unavailable("the event log has just been emptied; try again")
        store.create(name, webhook, head)
        return Response({"secret": _shown(webhook.secrets[0])})  # The first secret is the current one.

    def _warn_of_permissions(self, ctx: RequestContext, webhook: Webhook) -> None:
        policies = PolicyStore.of(ctx.view)
        for missing in (policy for policy in webhook.policies if not policies.exists(policy)):
            ctx.warn(f"the policy {missing!r} does not exist, and allows no events")
        if ctx.token_record and may_see_nothing(ctx.view, ctx.token_record):
            ctx.warn('this token has the capability "subscribe" on no path, so the webhook gets no events')
        if len(webhook.writers) > 1:
            ctx.warn("the webhook gets only events that all its writers may see; replace_writers=true replaces them")

    def _changed(self, ctx: RequestContext, before: Webhook | None, body: WebhookWrite) -> Webhook:
        """Return a webhook with the fields of a request, or raise `InvalidRequest`."""
        assert ctx.token_record is not None, "the operation needs a token"
        before = before or Webhook(id=ctx.random(16).hex(), secrets=[Secret(ctx.random(KEY_BYTES))], writers=[])
        url = _changed_url(before.url, body.url)
        Url.parse(url).check(self.webhooks.rules)
        keeps_writers = url == before.url and not body.replace_writers
        webhook = structs.replace(
            before,
            writers=with_writer(before.writers if keeps_writers else [], ctx.token_record),
            url=url,
            event_types=_cleaned(body.event_types, before.event_types) or ["*"],
            paths=_cleaned(body.paths, before.paths),
            filter=before.filter if body.filter is None else clean_value(body.filter),
            policies=sorted({policy.lower() for policy in _cleaned(body.policies, before.policies)}),
            ca_cert=_changed_ca_cert(before.ca_cert, body.ca_cert),
            timeout_seconds=before.timeout_seconds if body.timeout is None else _timeout_seconds(body.timeout),
        )
        Selection(webhook.event_types, webhook.paths, expression=webhook.filter)  # It raises if these are invalid.
        if len(webhook.policies) > POLICIES_MAX:
            raise InvalidRequest(f"a webhook has at most {POLICIES_MAX} policies")
        if len(webhook.ca_cert) > CA_CHARACTERS_MAX:
            raise InvalidRequest(f"ca_cert has at most {CA_CHARACTERS_MAX} characters")
        return webhook

    @operation("events/webhooks/{name}", delete=True, works=Works.IN_NAMESPACES)
    def delete_webhook(self, ctx: RequestContext, name: str) -> Response:
        """Remove a webhook. Its undelivered events are not sent."""
        WebhookStore(ctx.view).delete(name)
        return Response()

    @operation("events/webhooks/{name}/status", read=True, works=Works.IN_NAMESPACES)
    @hints(title="Status", is_viewable=True)
    def read_webhook_status(self, ctx: RequestContext, name: str) -> Response:
        """Show the state of a webhook's deliveries, as the leader has saved it about a second ago."""
        webhook = _existing(ctx, name)
        progress = progress_of(ctx.view, webhook.id)
        revision = WebhookStore(ctx.view).registration(webhook).revision  # It rises with each change of the webhook.
        state = "retrying" if progress.failures else "active"
        error = progress.error
        try:
            acls_of(webhook, ctx.view)  # It raises if the entity of a writer is disabled or deleted.
        except PermissionDenied as rejection:
            state = "blocked"
            error = str(rejection)
        if webhook.is_paused:
            state = "paused"
        elif progress.is_gone(revision):  # The receiver has responded with 410, and the webhook is unchanged since.
            state = "disabled"
        return Response(
            {
                "consecutive_failures": progress.failures,
                "failing_id": progress.failing_id,
                "gap": progress.gap and _described(ctx, progress.gap),
                "last_attempt_time": _time(ctx, progress.attempt_ns),
                "last_delivered_id": progress.delivered_id,
                "last_error": error,
                "last_status": progress.status,
                "last_success_time": _time(ctx, progress.success_ns),
                "next_attempt_time": _time(ctx, progress.retry_ns if state == "retrying" else 0),
                "pending_since": _time(ctx, progress.pending_ns),
                "state": state,
            }
        )

    @operation("events/webhooks/{name}/test", update=True, works=Works.IN_NAMESPACES)
    @hints(title="Send a test")
    async def test_webhook(self, ctx: RequestContext, name: str) -> Response:
        """Send one event of the type `webhook/test` now, and show the result. It is not repeated."""
        webhook = _existing(ctx, name)
        ctx.runtime.leader_services.require_unpaused()
        if webhook.id in self.webhooks.tested:
            raise TooManyRequests("another test of this webhook is in progress")
        message = trial_message(ctx.view, name)
        receiver = Receiver(Url.parse(webhook.url), webhook.ca_cert)
        headers = message.headers(webhook.secrets_at(ctx.now_ns), ctx.wall_ns)
        self.webhooks.tested.add(webhook.id)
        try:
            result = await receiver.post(message.body, headers, self.webhooks.rules, webhook.timeout_seconds)
        finally:
            self.webhooks.tested.remove(webhook.id)
            await receiver.aclose()
        return Response(
            {"delivered": not result.error, "error": result.error, "id": message.id, "status": result.status}
        )

    @operation("events/webhooks/{name}/rotate", update=SecretRotation, sudo=True, works=Works.IN_NAMESPACES)
    @hints(title="Rotate the secret", destroys="The current secret stops signing after the overlap.")
    def rotate_webhook_secret(self, ctx: RequestContext, name: str, body: SecretRotation) -> Response:
        """Create a new signing secret, and show it once. During the overlap, messages have a signature for each secret."""
        if body.overlap > OVERLAP_SECONDS_MAX:
            raise InvalidRequest(f"overlap is at most {OVERLAP_SECONDS_MAX // 3600}h")
        webhook = _existing(ctx, name)
        end_ns = ctx.now_ns + body.overlap * NANOSECONDS
        # Each existing secret ends with the overlap, unless it ends sooner. The current one has 0, for no end.
        earlier = [Secret(each.key, expires_ns=min(each.expires_ns or end_ns, end_ns)) for each in webhook.secrets]
        secrets = [Secret(ctx.random(KEY_BYTES)), *(each for each in earlier if each.expires_ns > ctx.now_ns)]
        if len(secrets) > SECRETS_MAX:
            raise InvalidRequest(f"at most {SECRETS_MAX} secrets sign at a time; wait, or rotate with overlap=0")
        webhook = structs.replace(webhook, secrets=secrets)
        WebhookStore(ctx.view).update(name, webhook)
        return Response({"previous_secret_expires": _overlap_end(ctx, webhook), "secret": _shown(secrets[0])})

    @operation("events/webhooks/{name}/pause", update=True, works=Works.IN_NAMESPACES)
    @hints(title="Pause")
    def pause_webhook(self, ctx: RequestContext, name: str) -> Response:
        """Stop the deliveries of a webhook. Its events wait in the log."""
        WebhookStore(ctx.view).update(name, structs.replace(_existing(ctx, name), is_paused=True))
        return Response()

    @operation("events/webhooks/{name}/resume", update=True, works=Works.IN_NAMESPACES)
    @hints(title="Resume")
    def resume_webhook(self, ctx: RequestContext, name: str) -> Response:
        """Continue the deliveries of a paused or disabled webhook, or retry a failed one now."""
        # Each update raises the webhook's revision. That ends the state "disabled", and the wait before the next attempt.
        WebhookStore(ctx.view).update(name, structs.replace(_existing(ctx, name), is_paused=False))
        return Response()

    @operation("events/webhooks/{name}/skip", update=Skip, sudo=True, works=Works.IN_NAMESPACES)
    @hints(title="Skip the failing event", destroys="The receiver gets a gap notice instead of the event.")
    def skip_webhook_message(self, ctx: RequestContext, name: str, body: Skip) -> Response:
        """Stop repeating the message that fails. The receiver gets a notice of the missed event."""
        webhook = _existing(ctx, name)
        failing_id = progress_of(ctx.view, webhook.id).failing_id
        if not failing_id:
            raise InvalidRequest("the webhook has no failing message")
        if clean_value(body.id) not in ("", failing_id):
            raise InvalidRequest(f"the failing message has another id, {failing_id}")
        WebhookStore(ctx.view).update(name, structs.replace(webhook, skipped_id=failing_id))
        return Response({"skipped_id": failing_id})


def _timeout_seconds(sent: int) -> int:
    if not 0 <= sent <= TIMEOUT_SECONDS_MAX:
        raise InvalidRequest(f"timeout is from 1 to {TIMEOUT_SECONDS_MAX} seconds, or 0 for the default")
    return sent or TIMEOUT_SECONDS


def _existing(ctx: RequestContext, name: str) -> Webhook:
    webhook = WebhookStore(ctx.view).get(name) if _NAME.fullmatch(name) else None
    if webhook is None:
        raise NotFound("there is no webhook with this name")
    return webhook


def _start_recording(step: MountContext) -> Response:
    """Give the log a head, from which the webhook starts in the next step."""
    want_events(core_context(step).view, step.now_ns)
    return Response()


def _changed_url(stored: str, sent: str | None) -> str:
    """Return the URL after a write. A read hides its login and query, and a client may write back what it has read."""
    url = stored if sent is None else clean_value(sent)
    if not url:
        raise InvalidRequest("missing url")
    if stored and url == Url.parse(stored).shown:
        return stored
    if f"//{HIDDEN}@" in url or url.endswith(f"?{HIDDEN}"):
        raise InvalidRequest(f"url has {HIDDEN} in place of its login or query; send the complete URL")
    return url


def _changed_ca_cert(stored: str, sent: str | None) -> str:
    """Return the certificates after a write. A blank text removes them; any other is stored exactly as it was sent."""
    if sent is None:
        return stored
    return sent if clean_value(sent) else ""


def _cleaned(sent: list[str] | None, stored: list[str]) -> list[str]:
    """Return the sent items that are not blank, or the stored ones if the request omits the field."""
    if sent is None:
        return stored
    return [each for each in map(clean_value, sent) if each]


def _shown(secret: Secret) -> str:
    return "whsec_" + base64.b64encode(secret.key).decode()


def _overlap_end(ctx: RequestContext, webhook: Webhook) -> str | None:
    # Return when the last earlier secret stops signing. If only the current secret signs, its 0 gives None.
    return _time(ctx, max(secret.expires_ns for secret in webhook.secrets_at(ctx.now_ns)))


def _described(ctx: RequestContext, gap: Gap) -> dict[str, Any]:
    return {
        "delivered": gap.is_delivered,
        "missing_from": rfc3339(ctx.to_wall(gap.after.time_ns)),
        "missing_until": rfc3339(ctx.to_wall(gap.resumes_at.time_ns)),
    }


def _time(ctx: RequestContext, time_ns: int) -> str | None:
    return rfc3339(ctx.to_wall(time_ns)) if time_ns else None
