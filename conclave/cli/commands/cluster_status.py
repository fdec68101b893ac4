"""`status -cluster`: reads as much as the node and the token allow, and prints the verdict.

The command is needed most when the cluster is broken, so a failed request does not end it. It first reads the node's own
state, which needs no token, and then `sys/cluster-status`. `Status.unchecked` names the parts that could not be read, and
the reason. `conclave/status/` finds the problems in the result, and `Status.reported` adds those that this file has met,
such as a rejected token. A problem is a *fault*, which makes the command fail, or only a *notice*. The *verdict* is the
document of `-format=json`.
"""

import datetime as dt
import json
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from conclave.cli.command import Call
from conclave.cli.hints.advice import login_arguments
from conclave.cli.output import show_document, show_field
from conclave.cli.table import table
from conclave.client.api import Client
from conclave.client.errors import EXIT_LOCAL, EXIT_OK, EXIT_SERVER, Rejected, ServerError
from conclave.client.settings import Settings
from conclave.cluster.checks import Check
from conclave.status.facts import Replication, Status, status_of
from conclave.status.judging import problems_of, verdict_of
from conclave.status.problems import Problem

RESPONSE_SECONDS_MAX: Final = 10.0
"""A frozen node must not hold up its diagnosis."""
_STATES: Final = ("standby", "performancestandby", "drsecondary", "sealed", "uninit", "removed", "haunhealthy")
"""The states in which `sys/health` has an error status. A parameter such as `sealedcode=200` overrides that status."""
_PATH: Final = "sys/cluster-status"
_DENIED: Final = "Your token was rejected"
# For `Status.unchecked`: `_WORK` is unchecked if only the members could be read, and `_CLUSTER` if only this node could.
_WORK: Final = "leases, rotations and other background work"
_CLUSTER: Final = f"other members, backups, {_WORK}"


def show_cluster(call: Call) -> int:
    """Print the status of the cluster, and return the exit code."""
    settings = call.client.settings
    seconds = min(settings.timeout_seconds or RESPONSE_SECONDS_MAX, RESPONSE_SECONDS_MAX)
    client = Client(settings._replace(namespace="", wrap_ttl="", retries_max=0, timeout_seconds=seconds))
    # With -output-policy or -output-curl-string, the first request is printed and ends the command.
    # That must be the request that needs a policy.
    if settings.show:
        client.fetch("GET", _PATH)
    status, now_seconds = _read(client.without_approvals())
    status = replace(status, address=settings.address)
    verdict = verdict_of(status, now_seconds)
    if field := call.flags.text("field"):
        show_field(call, verdict.get(field), missing=f'Field "{field}" not present in the status', names=verdict)
    elif not show_document(call, verdict):
        call.out("\n".join(_summary(status, verdict["state"])))
        for problem in problems_of(status, now_seconds):
            call.out("\n".join(_lines(problem, call)))
    is_denied = any(each.title == _DENIED for each in status.reported)
    if is_denied or not settings.token:
        call.warn(f"Warning: the check is incomplete without a token that may read {_PATH}.")
    # The exit code is 2 for a fault. An invalid token is one, except on a secondary. Otherwise the code is 1 if the token is
    # rejected at `_PATH`. A missing token is only a notice, so the code can then be 0 although the cluster is faulty.
    if verdict["faults"]:
        return EXIT_SERVER
    return EXIT_LOCAL if is_denied else EXIT_OK


def _read(client: Client) -> tuple[Status, float]:
    """Return the status, and the server's time."""
    try:
        seal = client.fetch("GET", "sys/seal-status")
        health = client.fetch("GET", "sys/health", params={f"{state}code": "200" for state in _STATES})
    except ServerError as error:
        check = Check.CERTIFICATE if "certificate has expired" in str(error) else Check.NO_RESPONSE
        problem = Problem(check.label, f"There is no usable response from {client.settings.address}", _cause(error))
        unchecked = "everything: ask another node with -address"
        return Status(reported=(problem,), unchecked=unchecked, replication=Replication("unknown")), time.time()
    leader = {}
    with suppress(ServerError):  # A sealed node does not tell.
        leader = client.fetch("GET", "sys/leader")
    status = _with_details(client, status_of(seal, health, leader))
    if status.has_leader and status.replication.is_secondary and not status.replication.state:
        with suppress(ServerError):  # This needs no token.
            status = status.with_details({"replication": _data(client, "sys/replication/dr/status")})
    return status, health.get("server_time_utc") or time.time()


def _with_details(client: Client, status: Status) -> Status:
    """Add what the token may read: the status of the whole cluster, or else its members, or else nothing."""
    if status.is_sealed or status.is_removed or not status.has_leader:
        return replace(status, unchecked=f"{_CLUSTER}: this node cannot check tokens now")
    if not client.settings.token:
        # `can_wait` makes a problem a notice instead of a fault, without a command to run next.
        problem = Problem(Check.TOKEN.label, "No token", "Log in to check the whole cluster.", can_wait=True)
        return replace(status, reported=(problem,), unchecked=f"{_CLUSTER}: that needs a token")
    try:
        return status.with_details(_data(client, _PATH))
    except ServerError as error:
        cause = _cause(error)
        code = error.status if isinstance(error, Rejected) else 0
    reason = f"this server has no {_PATH}" if code == 404 else f"{_PATH}: {cause}"
    if code == 403:
        status = replace(status, reported=(_denial(client.settings, status, cause),))
    if code in (400, 403, 404):  # The members may still be readable, for example with a narrower policy.
        with suppress(ServerError):
            return status.with_details(_data(client, "sys/storage/raft/members") | {"unchecked": f"{_WORK}: {reason}"})
    return replace(status, unchecked=f"{_CLUSTER}: {reason}")


def _denial(settings: Settings, status: Status, cause: str) -> Problem:
    """Return the problem of a rejected token: a fault if a login would help, otherwise a notice."""
    is_token_invalid = "invalid token" in cause
    # A login helps only if the token is invalid, not if it lacks the right. And on a secondary, nobody can log in.
    if not is_token_invalid or status.replication.is_secondary:
        return Problem(Check.TOKEN.label, _DENIED, cause, can_wait=True, step="")
    login = shlex.join(login_arguments(settings))
    # `step` is the command to run next; "" suggests none. `Problem` replaces {at} with the flag -address.
    step = f"conclave login {{at}} {login}" if login else ""
    return Problem(Check.TOKEN.label, _DENIED, cause, can_wait=False, step=step)


def _data(client: Client, path: str) -> dict[str, Any]:
    return dict(json.loads(client.request("GET", path).body)["data"])  # `fetch` would keep numbers as text.


def _cause(error: ServerError) -> str:
    return error.cause if isinstance(error, Rejected) else str(error)


def _summary(status: Status, state: str) -> Iterator[str]:
    yield f"Cluster:      {state}" + (f" ({status.name})" if status.name else "")
    if status.unchecked:
        yield f"Not checked:  {status.unchecked}"
    replication = status.replication
    if status.members:
        yield f"Backups:      {_backups(status)}"
    lag = f", {replication.lag_seconds:.0f}s behind" if replication.lag_seconds else ""
    secondaries = ", ".join(replication.known_secondaries)
    advice = f"; check each secondary itself: {secondaries}" if secondaries else ""
    yield f"Replication:  {replication.mode}{lag}{advice}"
    if status.members:
        rows = [[each.node_id, each.state, each.release, each.api_address] for each in status.members]
        yield "\n" + table(["Node", "State", "Version", "Address"], rows, gap="  ")


def _backups(status: Status) -> str:
    backups = [f"{each.name} is {each.state}" + _until(each.newest_time) for each in status.archives]
    if status.last_snapshot:
        backups.append("snapshots" + _until(status.last_snapshot.saved))
    return "; ".join(backups) or "none"


def _until(moment: dt.datetime | None) -> str:
    return f", up to {moment:%Y-%m-%d %H:%M:%S %Z}" if moment else ""


def _from_here(command: str, settings: Settings, given: Callable[[str], bool]) -> str:
    """Return a suggested command with the flags that it needs to work in the user's shell.

    The user's environment applies to that command, too, but not the TLS flags or the -server of this call.
    """
    words = shlex.split(command)
    tls_values = {
        "ca-cert": settings.ca_cert,
        "ca-path": settings.ca_path,
        "tls-server-name": settings.tls_server_name,
        "client-cert": settings.client_cert,
        "client-key": settings.client_key,
        "tls-skip-verify": "" if settings.is_tls_checked else "true",
    }
    # A server's name stands for its address and its TLS settings. A command for another address must spell them out.
    has_same_address = f"-address={settings.address}" in words
    needs_all_settings = bool(settings.server) and not has_same_address
    flags = []
    for name, text in tls_values.items():
        if text and (needs_all_settings or given(name)):
            flags.append(f"-{name}={shlex.quote(text)}")
    if settings.namespace and "-namespace=" not in command:
        flags.append("-namespace=/")  # The command is meant for the root namespace, not for the user's.
    address_index = next(index for index, word in enumerate(words) if word.startswith("-address="))
    if settings.server and has_same_address:
        words[address_index] = f"-server={settings.server}"
    return " ".join([shlex.join(words[:address_index]), *flags, shlex.join(words[address_index:])])


def _lines(problem: Problem, call: Call) -> Iterator[str]:
    if problem.is_fault:
        name = "" if problem.name in problem.title else f" ({problem.name})"  # The manual uses this name.
        yield f"\nFAULT: {problem.title}{name}\n  Cause: {problem.cause}"
    else:
        yield f"\nNotice: {problem.title}. {problem.cause}"
    command = problem.command
    if "-address=" in command:
        yield f"  Next:  {_from_here(command, call.client.settings, call.flags.is_given)}"
    elif command:
        yield f"  Next:  {command}    # on the machine of node {problem.node_id}"
    if problem.is_fault or problem.can_wait or command:
        yield f"  Page:  {problem.check.page}"
    for other in problem.alternatives:
        yield f"  If {other['if']}: {other['page']}"
