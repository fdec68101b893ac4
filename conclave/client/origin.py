"""Tells the server's responses from those of a proxy or gateway in front of it. Pure.

A proxy's 404 does not mean that a secret is missing, and its 200 does not mean that a request has run. The status and
the body decide, because gateways add and change headers.

A plugin may send any body, which then looks like a proxy's. Conclave marks such a response with the header
`x-conclave-format`, but Vault and OpenBao do not. Without the header, only two kinds of callers accept it: those that pass
the body on unread (`may_be_raw`), and those that catch `Intercepted`, and ask the server whether the mount is a plugin's.

Most of the server's responses have the *envelope*: Vault's JSON object with `request_id`, `data` and so on, or with `errors`.
The patterns below describe the exceptions. A *route* is a method and a URL without "/v1", as in "GET /secret/data/app".
"""

import re
from typing import Any, Final

from conclave.client.connection import HttpRequest, Reply
from conclave.client.errors import Intercepted
from conclave.client.responses import Secret, json_object

_DOUBTED_STATUSES: Final = frozenset({*range(200, 300), 302, 303, 401, 403, 404, 405, 407, 410, 502, 503, 504})
"""Only responses with these statuses are checked. Other statuses, such as 413 and 429, mean the same from any sender."""
_ENVELOPE_START: Final = re.compile(rb'\{"request_id":"[^"]*","lease_id":')
_BARE_FIELDS: Final = frozenset(
    {"initialized", "sealed", "ha_enabled", "root_token", "started", "complete", "joined", "stage", "openapi", "Gauges",
     "feature_flags", "newNonce"}
)  # fmt: skip
"""The documents without an envelope, such as that of sys/seal-status, have one of these."""
_ENVELOPED: Final = re.compile(
    r"^LIST |[?&]list=true|/(data|metadata|auth/token)/"
    r"|/sys/(seal|rotate$|step-down|polic|mounts|auth|audit|leases|internal/ui/mounts|storage/raft/(remove|promote|demote))"
)
"""Routes whose data comes in the API's envelope."""
_PKI_FILE: Final = re.compile(r"/(ca|ca_chain|crl|crl/delta|cert/[^/]+/raw)(/pem|/der)?$")
"""Routes of the PKI engine that return a certificate or a CRL as a bare file."""
# DER starts with the tag of a sequence, which is the byte "0", and then has its length: 3, or a long form.
_FILE_START: Final = re.compile(rb"\s*-----BEGIN |0[\x03\x81-\x84]|ssh-|ecdsa-|# (HELP|TYPE) ")
"""PEM, DER, an SSH key, or metrics for Prometheus."""
_FREE_FORM: Final = re.compile(
    r"/identity/oidc/(provider/[^/]+/|introspect|(.+/)?\.well-known/)|/auth/.+/oidc/callback"
    r"|/sys/(pprof|in-flight-req|seal-backend-status|internal/counters/activity/export)"
)
"""Routes whose bodies have no form to recognize the server by."""
_EMPTY_404: Final = re.compile(r"^PATCH |/acme/(directory|new-\w+)$")
"""Routes where the server itself may send a 404 without a body."""


def check_origin(sent: HttpRequest, reply: Reply, *, may_be_raw: bool = False) -> None:
    """Raise `Intercepted` for a response that is not the server's. Its body is not shown: it may repeat the request.

    With `may_be_raw`, a response that a plugin could have sent is accepted, too.
    """
    route = f"{sent.method} /{sent.url.partition('/v1/')[2]}"
    if reply.stream or reply.status not in _DOUBTED_STATUSES or sent.method in ("HEAD", "OPTIONS"):
        return
    if _is_from_server(route, reply):
        return
    if may_be_raw and _may_be_from_plugin(route, sent, reply):
        return
    kind = "a web page" if _is_page(reply) else "a response that is not the API's"
    # The error carries the JSON body if a plugin may have sent it. The caller can use that `document` once it has found
    # that the mount is a plugin's.
    document = None
    if reply.status == 200 and _may_be_from_plugin(route, sent, reply):
        document = json_object(reply.body)
    raise Intercepted(f"{kind} came back with status {reply.status}, probably from a proxy", reply.status, document)


def may_be_stream(head: Reply) -> bool:
    """Tell by its status and headers whether a response can be a stream: a snapshot, a log or events.

    `check_origin` accepts every stream. So any other response must be read whole, and then checked.
    """
    is_document = head.header("content-length") and _media_type(head) in ("text/plain", "application/json")
    is_empty = head.header("content-length") == "0" and _media_type(head) != "text/event-stream"
    return head.status == 200 and not (_is_page(head) or is_document or is_empty)


def _is_from_server(route: str, reply: Reply) -> bool:
    if _ENVELOPE_START.match(reply.body) or _FILE_START.match(reply.body) or reply.header("x-conclave-format"):
        return True
    content = json_object(reply.body)
    if _is_envelope(content, reply.status) or content.keys() & _BARE_FIELDS:
        return True
    is_acme = reply.header("replay-nonce") or str(content.get("type")).startswith("urn:ietf:params:acme:")
    if is_acme:
        return True
    # Nothing in the body or the headers identifies the server. So the response is accepted only on the routes where the
    # server itself sends such a response.
    if reply.status == 404:
        return not reply.body and _media_type(reply) == "application/json" and bool(_EMPTY_404.search(route))
    if reply.status in (202, 204) and not reply.body:
        # An empty success is accepted, except for a read whose data comes in the envelope. The route of a PKI file is no
        # such read, even if it happens to match `_ENVELOPED`, as "GET /data/ca" does.
        needs_envelope = route.startswith(("GET", "LIST")) and _ENVELOPED.search(route)
        return not needs_envelope or bool(_PKI_FILE.search(route))
    return bool(_FREE_FORM.search(route))


def _may_be_from_plugin(route: str, sent: HttpRequest, reply: Reply) -> bool:
    # A plugin may send any body, but these responses are taken for a proxy's: a 404 or a 5xx, any response on a built-in
    # route, a web page that the request has not asked for, and an empty 200.
    if reply.status == 404 or reply.status >= 500:
        return False
    is_builtin_route = _ENVELOPED.search(route) or _PKI_FILE.search(route)
    if is_builtin_route:
        return False
    accepted = next((value for name, value in sent.headers.items() if name.lower() == "accept"), "")
    if _is_page(reply):
        return "text/html" in accepted
    is_empty_200 = reply.status == 200 and not reply.body
    return not is_empty_200


def _is_envelope(content: dict[str, Any], status: int) -> bool:
    # The JSON of a gateway can have `request_id`, `data` or `errors`, too, but beside other fields or with other types. So
    # unless both ids are there, every field must be one of the envelope's, and `errors` must be a list of strings.
    if "request_id" in content and "lease_id" in content:
        return True
    errors = content.get("errors") or []
    has_messages = isinstance(errors, list) and all(isinstance(each, str) for each in errors)
    fields = {*Secret._fields, "errors"} if status >= 400 else set(Secret._fields)
    return bool(content) and content.keys() <= fields and has_messages


def _is_page(reply: Reply) -> bool:
    return bool(re.match(rb"(?i)\s*<(!|html|head|body|meta|script)", reply.body)) or _media_type(reply) == "text/html"


def _media_type(reply: Reply) -> str:
    return reply.header("content-type").partition(";")[0].lower()
