"""DR operation tokens: root tokens for the few routes that a secondary serves. DR means disaster recovery.

A *secondary* is a cluster that replicates another one. It cannot write to the replicated token store, so it cannot issue an
ordinary token for its operator. Instead, it keeps the hashes of its operation tokens in one *local* record, which replication
does not replace (`core/state/local_records.py`).

A *stopped* cluster uses these tokens, too: one that serves no logins because its archive has writes that it lacks
(`core/state/loss.py`).

Each route declares by `Works` flags where it is served, and `Places` looks up the flags of a request.
Source: Vault's page "DR operation tokens".
"""

from hashlib import sha256
from typing import Final

import msgspec

from conclave.core.routing.mounts import SYSTEM_PATH
from conclave.core.routing.places import Places
from conclave.core.state.local_records import read_fixed, store_fixed
from conclave.core.state.loss import require_no_stop
from conclave.core.state.role import OPERATION_TOKENS_KEY
from conclave.core.state.view import StateView
from conclave.core.tokens.store import TokenRecord
from conclave.formats.text import clean_value
from conclave.sdk.body_check import decode_object
from conclave.sdk.engine import Operation, Request, Works
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import FIELDS_BYTES_MAX
from conclave.sdk.names import ROOT

FIELD: Final = "dr_operation_token"
OPERATION_TOKENS_MAX: Final = 16
"""The most operation tokens of a cluster. A further one replaces the oldest."""
OPERATION_TOKEN: Final = TokenRecord("", "", [ROOT], "", 0, display_name="dr-operation")
"""The record for every request with an operation token. It is never stored, and has no name, accessor or path."""
FOR_REPAIRS: Final = Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE
"""A stopped cluster serves only the routes that have one of these flags. It accepts an operation token for them."""


def take_token_field(request: Request, places: Places) -> None:
    """Remove `dr_operation_token` from a request's body, and make it the request's token instead of the header's.

    This applies only to the routes that a secondary serves.
    """
    body = request.body
    if not (request.path.startswith(SYSTEM_PATH) and len(body) <= FIELDS_BYTES_MAX and FIELD.encode() in body):
        return
    if Works.ON_SECONDARY not in places.of(request.path, request.operation):
        return
    fields = decode_object(body)
    token = fields.pop(FIELD, None) or ""
    if not isinstance(token, str):
        raise InvalidRequest(f"{FIELD} must be a string")
    request.body = msgspec.json.encode(fields)
    request.token = clean_value(token) or request.token
    # This route is a read, but Vault's `list-peers -dr-token` sends a POST, because the token needs a body.
    if request.path == "sys/storage/raft/configuration":
        request.operation = Operation.READ


def is_operation_token(view: StateView, request: Request, places: Places, works: Works = Works.ON_SECONDARY) -> bool:
    """Tell whether a request has a valid operation token, and its route has one of the flags in `works`."""
    return bool(works & places.of(request.path, request.operation)) and _hash(request.token) in _hashes(view)


def require_trusted_token(view: StateView, token: TokenRecord | None) -> None:
    """In a stopped cluster, accept only an operation token, because the lost writes may have revoked any other."""
    if token is not OPERATION_TOKEN:
        require_no_stop(view)


def add_operation_token(view: StateView, text: str) -> None:
    store_fixed(view, OPERATION_TOKENS_KEY, [*_hashes(view), _hash(text)][-OPERATION_TOKENS_MAX:])


def delete_operation_token(view: StateView, text: str) -> None:
    store_fixed(view, OPERATION_TOKENS_KEY, [each for each in _hashes(view) if each != _hash(text)])


def _hashes(view: StateView) -> list[bytes]:
    return read_fixed(view, OPERATION_TOKENS_KEY, list[bytes]) or []


def _hash(text: str) -> bytes:
    return sha256(clean_value(text).encode(errors="replace")).digest()
