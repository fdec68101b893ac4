"""The events that a webhook may see: those to which the writer of its settings could subscribe now.

A webhook keeps the names of all policies of its writer's token, because a subset could lack a rule that denies. Their
documents, and the policies of the writer's entity, are read at each delivery. `Webhook.policies` can only narrow that.
"""

from conclave.core.context.caches import Caches
from conclave.core.policy.acl import Acl
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.sdk.errors import PermissionDenied
from conclave.system.webhooks.records import Webhook, Writer


def writer_of(token: TokenRecord) -> Writer:
    return Writer(token.namespace_id, token.policies, token.entity_id, token.display_name)


def acls_of(webhook: Webhook, view: StateView, caches: Caches) -> list[Acl]:
    """Return the permissions in the webhook's namespace, of which an event must satisfy all.

    Raises:
        PermissionDenied: a token of the writer would be rejected.
    """
    writer = webhook.writer
    token = TokenRecord("", "", writer.policies, "", 0, entity_id=writer.entity_id, namespace_id=writer.namespace_id)
    if not caches.rights_of_token(view, token).is_good:
        raise PermissionDenied("the entity that wrote this webhook is disabled or deleted; write the webhook again")
    acls = [caches.acl(view, token)]
    if webhook.policies:
        acls.append(caches.acl(view, TokenRecord("", "", webhook.policies, "", 0, namespace_id=view.namespace.id)))
    return acls
