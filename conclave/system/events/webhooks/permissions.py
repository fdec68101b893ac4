"""The events that a webhook may see: those that each of its writers may see now.

A webhook sends events to a URL long after the request that configured it, and has no token. So it stores a `Writer` for each
token that has written its settings: the token's namespace, policies, entity and grants.

A writer has the names of all policies of its token, because a subset could lack a rule that denies. The documents of these
policies, and the policies of the writer's entity, are read at each delivery. `Webhook.policies` can only narrow the result.

A write with a new URL, or with `replace_writers`, becomes the only writer. So a new receiver does not get the events of the
earlier writers. Any other write adds its writer. Suppose that Alice has set the URL, and Bob then changes the event types.
The webhook now gets only the events that both may see, so neither gains the other's permissions. A write of the same URL also
only adds its writer, because forms and scripts send back all that they have read.
"""

from typing import Final

from conclave.core.context.permissions import access_of, acl_of
from conclave.core.policy.acl import Acl
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.errors import InvalidRequest, PermissionDenied
from conclave.system.events.webhooks.records import Webhook, Writer

WRITERS_MAX: Final = 16


def with_writer(writers: list[Writer], token: TokenRecord) -> list[Writer]:
    """Return the writers with one more for a token, or raise `InvalidRequest` if they are too many."""
    new = Writer(token.namespace_id, token.policies, token.entity_id, token.display_name, token.holding)
    # The new writer replaces one with the same permissions, whatever its display name.
    others = [each for each in writers if _token_of(each) != _token_of(new)]
    if len(others) >= WRITERS_MAX:
        raise InvalidRequest(f"a webhook has at most {WRITERS_MAX} writers; replace_writers=true replaces them")
    return [*others, new]


def acls_of(webhook: Webhook, view: StateView) -> list[Acl]:
    """Return the ACLs of a webhook in its namespace. It may see an event only if each of them permits that.

    Raises:
        PermissionDenied: a token of a writer would be rejected.
    """
    tokens = [_token_of(writer) for writer in webhook.writers]
    if not all(access_of(view, token).rights.is_good for token in tokens):
        raise PermissionDenied(
            "the entity of a writer is disabled or deleted; write the webhook with replace_writers=true"
        )
    if webhook.policies:
        # The webhook's own policies count like one more writer, without an entity.
        tokens.append(_token_of(Writer(view.namespace.id, webhook.policies, entity_id="", display_name="")))
    return [acl_of(view, token) for token in tokens]


def may_see_nothing(view: StateView, token: TokenRecord) -> bool:
    """Tell whether a token has no rule with the capability `subscribe`."""
    return not acl_of(view.above(token.namespace_id), token).subscribed_paths


def _token_of(writer: Writer) -> TokenRecord:
    # This token is never stored. It has only the fields from which permissions are worked out.
    return TokenRecord(
        name="",
        accessor="",
        policies=writer.policies,
        path="",
        created_ns=0,
        entity_id=writer.entity_id,
        namespace_id=writer.namespace_id,
        holding=writer.holding,
    )
