"""Tells the server's responses from those of a proxy or gateway in front of it. Pure.

A proxy's 404 does not mean that a secret is missing, and its 200 does not mean that a request has run. The body decides
where it can, because proxies and operators change headers. But plugins may send any body, so at unknown routes the headers
count that Conclave, Vault and OpenBao put on every response.
"""

import re
from typing import Any, Final

from conclave.client.connection import HttpRequest, Reply
from conclave.client.errors import Intercepted
from conclave.client.responses import Secret, json_object

_DOUBTED_STATUSES: Final = frozenset({*range(200, 300), 302, 303, 401, 403, 404, 405, 407, 410, 502, 503, 504})
"""The others, such as 413 and 429, mean the same from any sender."""
_ENVELOPE_START: Final = re.compile(rb'\{"request_id":"[^"]*","lease_id":')
_BARE_FIELDS: Final = frozenset(
    {"initialized", "sealed", "ha_enabled", "root_token", "started", "complete", "joined", "openapi", "Gauges"}
)
"""The common documents without an envelope, such as that of sys/seal-status, have one of these."""
_ENVELOPED: Final = re.compile(
    r"^LIST |[?&]list=true|/(data|metadata|auth/token)/"
    r"|/sys/(seal$|rotate$|step-down|polic|mounts|auth|audit|leases|internal/ui/mounts|storage/raft/(remove|promote|demote))"
)
_RAW: Final = re.compile(r"/(ca|ca_chain|crl|delta|pem|der|raw|public_key|sys/metrics)(\?|$)|/ocsp")
_OIDC: Final = re.compile(r"/identity/oidc/(provider/[^/]+/|introspect|(.+/)?\.well-known/)|/oidc/callback")


def check_origin(sent: HttpRequest, reply: Reply) -> None:
    """Raise `Intercepted` for a response that is not the server's. Its body is not shown: it may repeat the request."""
    target = sent.url.partition("/v1/")[2]
    if reply.stream or reply.status not in _DOUBTED_STATUSES or sent.method in ("HEAD", "OPTIONS"):
        return
    if not (_ENVELOPE_START.match(reply.body) or _is_from_server(f"{sent.method} /{target}", reply)):
        kind = "a web page" if _is_page(reply) else "a response that is not the API's"
        raise Intercepted(f"{kind} came back with status {reply.status}, probably from a proxy", reply.status)


def may_be_stream(head: Reply) -> bool:
    """Tell whether a head can be that of a snapshot, a log or events. Other responses must be read and checked."""
    is_document = head.header("content-length") and _media_type(head) in ("text/plain", "application/json")
    is_empty = head.header("content-length") == "0" and _media_type(head) != "text/event-stream"
    return head.status == 200 and not (_is_page(head) or is_document or is_empty)


def _is_from_server(route: str, reply: Reply) -> bool:
    content = json_object(reply.body)
    if _is_envelope(content, reply.status) or content.keys() & _BARE_FIELDS:
        return True
    if reply.header("replay-nonce") or str(content.get("type")).startswith("urn:ietf:params:acme:"):
        return True
    if _OIDC.search(route) and reply.status != 404:  # It has pages, and OAuth's documents and errors.
        return True
    has_headers = reply.header("cache-control") == "no-store" and bool(reply.header("strict-transport-security"))
    may_be_any = has_headers and not _ENVELOPED.search(route)
    if reply.status >= 400:
        is_missed_patch = reply.status == 404 and route.startswith("PATCH") and not reply.body
        return _media_type(reply) == "application/json" and (may_be_any or is_missed_patch)
    if reply.status == 204:
        return has_headers or not (route.startswith(("GET", "LIST")) and _ENVELOPED.search(route))
    if _RAW.search(route) and reply.body and not content:
        return not _is_page(reply)
    return may_be_any


def _is_envelope(content: dict[str, Any], status: int) -> bool:
    """Gateways have fields such as `request_id`, `data` and `errors`, too, but beside others or with other types."""
    if "request_id" in content and "lease_id" in content:
        return True
    errors = content.get("errors") or []
    has_messages = isinstance(errors, list) and all(isinstance(each, str) for each in errors)
    fields = {*Secret._fields, "errors"} if status >= 400 else set(Secret._fields)
    return bool(content) and content.keys() <= fields and has_messages


def _is_page(reply: Reply) -> bool:
    return bool(re.match(rb"\s*<", reply.body)) or _media_type(reply) == "text/html"


def _media_type(reply: Reply) -> str:
    return reply.header("content-type").partition(";")[0].lower()
