"""Initialises a new node by its `initialize` blocks.

With these blocks in its configuration, a node needs no `operator init`. It founds a cluster, and then sends the API requests
in the blocks with the new root token, for example to enable an auth method. A value in a block may refer to a variable, a
file or an earlier request (`values.py`). `Sources.early` fills in variables and files before anything is initialised.
`Sources.late` fills in the rest just before each request.

Rules it enforces:

* It happens once, on a node with an automatic seal that has no data and finds no cluster through `retry_join`.
* On an external store, a node waits until it can read the store. Only the node that founds the cluster runs the requests.
  The other nodes see that cluster only after the last request. If the founder fails or dies before, the store counts as
  empty, and the next node starts over.
* There are no recovery keys. The root token is never shown, and is revoked at the end, also after a failure.
* The requests are ordinary ones: policies, audit devices and limits apply.
* A node whose requests have not all run does not start again: a file in its data directory marks that. A node on an
  external store has no such directory; it only exits.
"""

import asyncio
import contextlib
import logging
import re
from collections.abc import Iterator, Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, urlencode

import msgspec

from conclave.api.handler import Handler, new_request_id, outcome_of
from conclave.api.protocol import envelope, translate
from conclave.cluster.errors import ClusterError, NoQuorum
from conclave.config.schema import Initialize, ServerConfig
from conclave.sdk.engine import Request
from conclave.sdk.errors import RequestError, Unavailable
from conclave.sdk.seals import SealFailed
from conclave.server.options import StartFailed
from conclave.server.self_init.marker import incomplete_marker, mark
from conclave.server.self_init.values import BadValue, Sources, converted
from conclave.system.lifecycle.founding import ALREADY_INITIALIZED
from conclave.system.lifecycle.join.requests import JoinTarget, has_cluster
from conclave.system.lifecycle.node import Lifecycle
from conclave.tasks import together

log = logging.getLogger(__name__)

ACTIVE_SECONDS_MAX: Final = 60.0
"""How long a new cluster of one node may take to serve."""
_POLL_SECONDS: Final = 0.02
RETRY_SECONDS: Final = 0.5
"""Pause while the external store fails, or another node is founding the cluster in it."""
OTHER_FOUNDER: Final = "another node is running its initialize blocks"

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_-]*")
_KEYS: Final = ("operation", "path", "token", "data", "headers", "allow_failure", "when")
_METHODS: Final = {
    "create": b"POST",
    "update": b"POST",
    "read": b"GET",
    "list": b"LIST",
    "scan": b"SCAN",
    "patch": b"PATCH",
    "delete": b"DELETE",
}


async def initialize(
    config: ServerConfig,
    lifecycle: Lifecycle,
    targets: Sequence[JoinTarget],
    environment: Mapping[str, str],
    stopped: asyncio.Event,
) -> None:
    """Initialise a started node if it is new, and run the requests of its configuration.

    Once `stopped` is set, it no longer waits for an external store.

    Raises:
        StartFailed: a block is invalid or the seal fails, and nothing has changed; or a request has failed.
    """
    if not config.initialize or lifecycle.founding.is_initialized:
        return
    if lifecycle.seals.current is None:
        log.warning("initialize blocks need an automatic seal; initialise this node with `conclave operator init`")
        return
    # `targets` are the nodes of `retry_join`. This node may have become initialised while it was asking them.
    if any(await together(map(has_cluster, targets))) or lifecycle.founding.is_initialized:
        log.info("skipping the initialize blocks, because there is a cluster to join")
        return
    sources = Sources(environment)
    marker = incomplete_marker(config)
    blocks = await asyncio.to_thread(checked, config.initialize, sources)
    with _failing_as("initialize"):
        token = await _bootstrap(lifecycle, marker, stopped)
    if not token:
        return
    try:
        await _run(blocks, sources, lifecycle.vault, token)
    finally:
        await _send(lifecycle.vault, {"operation": "update", "path": "auth/token/revoke-self"}, token)
    with _failing_as("initialize"):
        await lifecycle.vault.membership.finish_bootstrap()
    mark(marker, is_incomplete=False)
    log.info("ran the initialize blocks, and revoked the root token")


def checked(blocks: Sequence[Initialize], sources: Sources) -> list[Initialize]:
    """Return the blocks with the content of their variables and files.

    Raises:
        StartFailed: a block cannot work; the message names it.
    """
    with _failing_as("initialize"):
        _check_names([block.name for block in blocks])
    ready = []
    for block in blocks:
        with _failing_as(f'initialize "{block.name}"'):
            _check_names([name for name, _ in block.requests])
            when = sources.early(block.when)
        requests = []
        for name, fields in block.requests:
            with _failing_as(_place(block, name)):
                requests.append((name, _checked_request(fields, sources)))
        ready.append(Initialize(block.name, tuple(requests), when))
    return ready


def _check_names(names: Sequence[str]) -> None:
    for name in names:
        if not _NAME.fullmatch(name) or names.count(name) > 1:
            raise BadValue(f"the name {name!r} must be unique, and consist of letters, digits, - and _")


def _checked_request(fields: Mapping[str, Any], sources: Sources) -> dict[str, Any]:
    if unknown := sorted(fields.keys() - _KEYS):
        raise BadValue(f"{unknown[0]} is none of {', '.join(_KEYS)}")
    ready: dict[str, Any] = sources.early(dict(fields))
    if not ready.get("path"):
        raise BadValue("path is missing")
    # These calls are only checks. An operation that is still a dict has a late source, and is checked when it is sent.
    if not isinstance(ready.get("operation"), dict):
        _method(ready)
    for name in ("data", "headers"):
        converted(ready.get(name) or {}, "map")
    return ready


async def _bootstrap(lifecycle: Lifecycle, marker: Path | None, stopped: asyncio.Event) -> str:
    """Bootstrap the cluster, and return the root token once this node serves; empty if this node has not founded it."""
    mark(marker, is_incomplete=True)
    try:
        token = await _found(lifecycle, stopped)
    except RequestError:  # Such as a failure of the seal, which changes nothing. The node may start again.
        mark(marker, is_incomplete=False)
        raise
    if not token:
        mark(marker, is_incomplete=False)
        return ""
    async with asyncio.timeout(ACTIVE_SECONDS_MAX):
        # This happens once per cluster, so it is not worth a subscription.
        while not lifecycle.vault.leads:  # noqa: ASYNC110  (no event names a new leader)
            await asyncio.sleep(_POLL_SECONDS)
    return token


async def _found(lifecycle: Lifecycle, stopped: asyncio.Event) -> str:
    """Found the cluster, and return the root token; empty if another node was first, or this one is stopped."""
    logged = ""  # the last reason to wait that was logged
    while not stopped.is_set():
        try:
            if await lifecycle.founding.find_cluster():
                log.info("skipping the initialize blocks, because the cluster is initialized")
                break
            # Without shares, there are no recovery keys. `initialize` above completes the founding after the last request.
            founded = await lifecycle.founding.initialize(secret_shares=0, secret_threshold=0, is_complete=False)
        except (RequestError, NoQuorum) as error:
            has_lost_race = str(error) == ALREADY_INITIALIZED
            is_store_failing = isinstance(error, Unavailable | NoQuorum) and not isinstance(error, SealFailed)
            if has_lost_race:  # The winner may still fail, so wait for its cluster.
                reason = OTHER_FOUNDER
            elif is_store_failing and not lifecycle.founding.is_initialized:
                reason = str(error)
            else:
                raise
            if reason != logged:
                log.warning("the initialize blocks wait for the store", extra={"reason": reason})
                logged = reason
        else:
            return founded.root_token
        await asyncio.sleep(RETRY_SECONDS)
    return ""


async def _run(blocks: Sequence[Initialize], sources: Sources, vault: Handler, token: str) -> None:
    for block in blocks:
        with _failing_as(f'initialize "{block.name}"'):
            is_wanted = converted(sources.late(block.when), "bool")
        if not is_wanted:
            continue
        for name, fields in block.requests:
            with _failing_as(_place(block, name)):
                if not converted(sources.late(fields.get("when", True)), "bool"):
                    continue
                request = sources.late(dict(fields))
                response, rejection = await _send(vault, request, token)
                if rejection and not converted(request.get("allow_failure", False), "bool"):
                    raise BadValue(rejection)
            if rejection:
                log.warning("a request failed, as allowed", extra={"request": _place(block, name), "reason": rejection})
            # Later requests may refer to both.
            sources.requests.setdefault(block.name, {})[name] = request
            sources.responses.setdefault(block.name, {})[name] = response


async def _send(vault: Handler, fields: Mapping[str, Any], root_token: str) -> tuple[Any, str]:
    """Send a request. Return the JSON body of its response or None, and the reason of its rejection or "".

    A read that finds nothing is no rejection.
    """
    request = _request(fields, root_token)
    outcome = await outcome_of(vault, request)
    response = envelope.respond(request, outcome)
    if isinstance(outcome, RequestError):
        is_absent = response.status == HTTPStatus.NOT_FOUND and not outcome.messages
        if is_absent:
            return None, ""
        one_line = " ".join(" ".join(outcome.messages).split())
        return None, f"{response.status} {one_line}"
    if outcome.download is not None:
        outcome.download.close()
    if response.body and outcome.raw is None:
        return msgspec.json.decode(response.body), ""
    return None, ""


def _request(fields: Mapping[str, Any], root_token: str) -> Request:
    """Return a request as a listener would have read it."""
    method = _method(fields)
    data = converted(fields.get("data") or {}, "map")
    headers: dict[bytes, bytes] = {}
    for name, given in converted(fields.get("headers") or {}, "map").items():
        header_name = name.lower().encode()
        first_value = given[0] if isinstance(given, list) and given else given
        headers[header_name] = converted(first_value, "string").encode()
    headers[b"x-vault-token"] = converted(fields.get("token", root_token), "string").encode()
    if method == b"PATCH":
        headers[b"content-type"] = translate.MERGE_PATCH.encode()
    has_body = method in (b"POST", b"PATCH")
    query = "" if has_body else urlencode({name: converted(value, "string") for name, value in data.items()})
    path = "/v1/" + quote(converted(fields["path"], "string").lstrip("/"))
    request_headers = translate.request_headers_of(headers)
    remote = ("127.0.0.1", 0)
    request = translate.request_of(
        method, path.encode(), query.encode(), request_headers, request_id=new_request_id(), remote=remote
    )
    translate.take_body(request, msgspec.json.encode(data) if has_body else b"")
    return request


def _method(fields: Mapping[str, Any]) -> bytes:
    operation = str(fields.get("operation")).lower()
    if operation not in _METHODS:
        raise BadValue(f"operation must be one of {', '.join(_METHODS)}")
    return _METHODS[operation]


def _place(block: Initialize, name: str) -> str:
    return f'initialize "{block.name}", request "{name}"'


@contextlib.contextmanager
def _failing_as(place: str) -> Iterator[None]:
    """Turn the errors of a block of code into `StartFailed`, with this place of the configuration in front."""
    try:
        yield
    except (BadValue, RequestError, ClusterError, OSError) as error:
        raise StartFailed(f"{place}: {str(error) or type(error).__name__}") from None
