"""Tests that an engine leaves no forgotten account and returns no invalid credential, whatever fails.

The engine's author describes its external system in a `Contract`, and each request to test in an `Action` (`declaration.py`).
A *call* is one exchange with the external system. Calls pass through a *relay*, a proxy that can hold one (`relay.py`).

A *trial* runs an action on a new server. A first trial without faults counts the calls. Then there is a trial for each call
and each fault: the relay holds that call or its response, and `_Trial._inject` applies the fault meanwhile. The checks are:

* A read never returns a credential that does not log in: not during the fault, and not after it.
* An HTTP call that is slow, or throttled once, does not fail its request.
* After `settle_seconds`, all paths work again, and the credential of each lease logs in.
* No role can be written for the mount's own account.
* After the revocation of the leases that clients got, the system is as it was before.
"""

import asyncio
import copy
from collections.abc import Callable, Collection, Coroutine, Iterator, Mapping
from enum import StrEnum
from typing import Any, Final

from conclave.core.request.outcomes import Outcome
from conclave.sdk.connectors.deadlines import MARGIN_SECONDS
from conclave.sdk.engine import Response
from conclave.sdk.errors import InvalidRequest, RequestError
from conclave.sdk.messages import REQUEST_SECONDS_MAX
from conclave.sdk.root_credentials.own_account import OWN_ACCOUNT
from conclave.testing.client import with_plain_data
from conclave.testing.contract.declaration import Action, Contract
from conclave.testing.contract.relay import Call
from conclave.testing.contract.server import POLL_SECONDS, TrialServer

DELAY_SECONDS: Final = 20
LATE_SECONDS: Final = 3
"""A late call has its effect this long after its request has ended."""
IDLE_POLLS: Final = 25
"""Work that makes no call during this many polls is taken to wait for a lock."""
BLOCKED_SECONDS: Final = 0.5
"""A call that takes this long is taken to wait for the transaction of the held call."""


class Fault(StrEnum):
    """What happens to one call. "Before" and "after" refer to its effect in the system.

    Attributes:
        THROTTLE: the relay responds in place of the system, by default with the status 429.
        DELAY: the response arrives `DELAY_SECONDS` later.
        CUT_BEFORE, CUT_AFTER: the connection breaks.
        LATE: the call reaches the system only after the engine has given up on it.
        KILL_BEFORE, KILL_AFTER: the node is replaced by one that has only the committed log.
        OVERLAP_BEFORE, OVERLAP_AFTER: another action runs while the call is held.
    """

    THROTTLE = "throttle"
    DELAY = "delay"
    CUT_BEFORE = "cut before"
    CUT_AFTER = "cut after"
    LATE = "late"
    KILL_BEFORE = "kill before"
    KILL_AFTER = "kill after"
    OVERLAP_BEFORE = "overlap before"
    OVERLAP_AFTER = "overlap after"


_AFTER_EFFECT: Final = {Fault.DELAY, Fault.CUT_AFTER, Fault.KILL_AFTER, Fault.OVERLAP_AFTER}
_OVERLAPS: Final = {Fault.OVERLAP_BEFORE, Fault.OVERLAP_AFTER}
_SAME_FOR_READS: Final = {Fault.CUT_AFTER, Fault.KILL_AFTER, Fault.OVERLAP_BEFORE}
"""These are skipped for a GET. It has no effect, so the same fault before and after its effect would be the same trial."""


def check_contract(
    contract: Contract, action: Action, *, faults: Collection[str] = (), calls: Collection[int] = (), **server: Any
) -> None:
    """Run an action with each fault at each of its calls.

    Args:
        contract: the engine and its system.
        action: the request.
        faults: only these, by their names in a failure's message.
        calls: only at these, counted from 1.
        server: arguments of `Server`, such as `engines`.

    Raises:
        AssertionError: the contract is broken. The message names action, fault and call.
    """
    chosen = [Fault(name) for name in faults] or list(Fault)

    def run(title: str, fault: Fault | None = None, number: int = 0, rival: Action = action) -> list[Call]:
        try:
            with TrialServer(**server) as vault:
                return _Trial(contract, vault, action, rival).run(fault, number)
        except (AssertionError, RequestError) as error:
            raise AssertionError(f"{action}, {title}: {error}") from error

    made = run("no fault")
    _require(made, f"{action} makes no call through a relay")
    for number, call in enumerate(made, 1):
        if calls and number not in calls:
            continue
        for fault, rival in _cases(action, call, chosen):
            name = f'"{fault}" with {rival}' if fault in _OVERLAPS else f'"{fault}"'
            run(f"{name} at call {number} of {len(made)} ({call})", fault, number, rival)


def _cases(action: Action, call: Call, faults: list[Fault]) -> Iterator[tuple[Fault, Action]]:
    """Yield the faults to try at a call, each with its *rival*: the action that runs meanwhile if the fault is an overlap."""
    skipped: Collection[Fault] = ()
    if not call.route.is_http:
        skipped = {Fault.THROTTLE}
    elif call.data[:4] == b"GET ":
        skipped = _SAME_FOR_READS
    for fault in faults:
        if fault in skipped:
            continue
        yield fault, action  # In an overlap, the action is its own first rival.
        if fault in _OVERLAPS:
            for rival in action.overlaps:
                yield fault, rival


class _Trial:
    """One action with one fault. `rival` is the action that overlaps with it."""

    def __init__(self, contract: Contract, vault: TrialServer, action: Action, rival: Action) -> None:
        self._contract = contract
        self._vault = vault
        self._action = action
        self._rival = rival
        self._relays = vault.relays
        self._deleted = {*action.deletes, *rival.deletes}  # paths whose credentials may be gone afterwards
        self._issued: dict[str, tuple[str, Any]] = {}  # path and data, by lease
        self._lease_ids: dict[str, str] = {}  # by `Action.lease_of`
        self._tasks: list[asyncio.Task[Any]] = []

    def run(self, fault: Fault | None, number: int) -> list[Call]:
        """Run the action with a fault at the call `number`, check the contract, and return the calls of the action.

        The first trial has the fault None and the number 0, which holds no call.
        """
        contract = self._contract
        vault = self._vault
        contract.reset()
        before = copy.deepcopy(dict(contract.inventory()))
        self._set_up()
        self._relays.hold(number, is_after_effect=fault in _AFTER_EFFECT)
        vault.run(self._perform(fault))
        # `hold` starts a new list, so this one keeps only the calls up to here.
        calls = self._relays.calls
        # A call that arrived only after the action had ended is still held, because `_inject` has not released it.
        if self._relays.held:
            self._relays.held.released.set()
        self._relays.hold(0)  # Hold no further call.
        for seconds in _steps(contract.settle_seconds):
            vault.run(self._check_reads())
            vault.advance(seconds)
        self._check_credentials()
        if fault is None:
            self._check_own_account()
        for lease_id in self._issued:
            vault.write("sys/leases/revoke", {"lease_id": lease_id, "sync": True})
        contract.tear_down(vault)
        for seconds in _steps(contract.settle_seconds):
            vault.advance(seconds)
        _compare(before, contract.inventory())
        return calls

    def _set_up(self) -> None:
        self._contract.set_up(self._vault)
        actions = self._action, self._rival
        for prepare in dict.fromkeys(each.prepare for each in actions if each.prepare):
            prepare(self._vault)
        for path in dict.fromkeys(each.lease_of for each in actions if each.lease_of):
            outcome = self._vault.run(self._send(self._contract.fetch(path)))
            if isinstance(outcome, RequestError) or outcome.lease is None:
                raise AssertionError(f"{path} returns no lease: {outcome}")
            self._lease_ids[path] = outcome.lease.lease_id
        self._vault.advance(0)  # Do the background work that is due, before the calls are counted.

    # -- the fault --

    async def _perform(self, fault: Fault | None) -> None:
        acting = self._start(self._act(self._action))
        try:
            await _until(lambda: acting.done() or self._relays.held)
            held_call = self._relays.held
            if fault and held_call:
                await self._inject(fault, held_call, acting)
            await asyncio.gather(*self._tasks)  # If one task fails, `_cancel` ends the others.
        finally:
            await self._cancel()
        if self._must_succeed(fault):
            _require(isinstance(acting.result(), Response), f"the request fails: {acting.result()}")

    def _must_succeed(self, fault: Fault | None) -> bool:
        # With a held call, the request must succeed only in these cases. After any other fault, it may fail.
        #
        #   CUT_BEFORE, CUT_AFTER   if the action is idempotent
        #   THROTTLE, DELAY         if the call is HTTP
        if self._action.is_rejected:
            return False
        if self._relays.held is None:  # No call was held, so there was no fault.
            return True
        if fault in {Fault.CUT_BEFORE, Fault.CUT_AFTER}:
            return self._action.is_idempotent
        return fault in {Fault.THROTTLE, Fault.DELAY} and self._relays.held.route.is_http

    async def _inject(self, fault: Fault, call: Call, acting: asyncio.Task[Any]) -> None:
        match fault:
            case Fault.THROTTLE:
                call.throttle()
            case Fault.CUT_BEFORE | Fault.CUT_AFTER:
                call.cut()
            case Fault.KILL_BEFORE | Fault.KILL_AFTER:
                await self._cancel()
                await self._vault.kill()
            case Fault.OVERLAP_BEFORE | Fault.OVERLAP_AFTER:
                await self._run_until_blocked(self._send(self._rival))
            case Fault.DELAY:
                # While the response is held, reads are checked, all clocks jump, and the work that is then due runs.
                await self._run_until_blocked(self._check_reads())
                self._vault.jump(DELAY_SECONDS)
                await self._run_until_blocked(self._vault.due_work())
            case Fault.LATE:
                # The request runs out of time while its call is held. The engine may then repair what it can, and only
                # after that does the call reach the system. Calls time out `MARGIN_SECONDS` before their request.
                self._vault.jump(REQUEST_SECONDS_MAX - MARGIN_SECONDS)
                await asyncio.sleep(POLL_SECONDS)
                call.cut_client()  # The time limit of a socket in a thread does not notice the jump.
                repairing = self._start(self._repair_after(acting))
                # The repair may wait for the held call's transaction. Then the call is released before the repair ends.
                await _until(lambda: repairing.done() or self._relays.busy_seconds() > BLOCKED_SECONDS)
                call.released.set()
                await _until(lambda: call.is_over or self._relays.busy_seconds() > DELAY_SECONDS)
        call.released.set()

    async def _repair_after(self, acting: asyncio.Task[Any]) -> None:
        await acting
        await self._vault.due_work(LATE_SECONDS)
        await self._check_reads()

    async def _run_until_blocked(self, work: Coroutine[Any, Any, object]) -> None:
        """Start work, and wait until it ends or seems to wait for the held call. `_perform` awaits its end later."""
        task = self._start(work)
        idle_polls = 0
        while not task.done() and idle_polls < IDLE_POLLS and self._relays.busy_seconds() < BLOCKED_SECONDS:
            calls_before = len(self._relays.calls)
            await asyncio.sleep(POLL_SECONDS)
            is_active = self._relays.busy_seconds() != 0 or len(self._relays.calls) != calls_before
            idle_polls = 0 if is_active else idle_polls + 1

    def _start(self, work: Coroutine[Any, Any, object]) -> asyncio.Task[Any]:
        self._tasks.append(asyncio.create_task(work))
        return self._tasks[-1]

    async def _cancel(self) -> None:
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    # -- requests --

    async def _act(self, action: Action) -> Outcome:
        outcome = await self._send(action)
        await self._vault.due_work()
        return outcome

    async def _send(self, action: Action) -> Outcome:
        if action.after_seconds:
            await self._vault.due_work(action.after_seconds)
        if not action.method:  # The action is only background work.
            return Response()
        fields = action.fields
        if action.lease_of:
            fields = {**(fields or {}), "lease_id": self._lease_ids[action.lease_of]}
        outcome = await self._vault.outcome(action.method, action.path, fields)
        if isinstance(outcome, RequestError):
            return outcome
        _require(not action.is_rejected, "the request succeeds, but must be rejected")
        response = with_plain_data(outcome)
        if response.lease and response.lease.lease_id:
            self._issued.setdefault(response.lease.lease_id, (action.path, response.data))
        return response

    # -- checks --

    async def _check_reads(self) -> None:
        for path in self._contract.static_paths:
            await self._check_read(path, may_fail=True)

    async def _check_read(self, path: str, *, may_fail: bool) -> None:
        outcome = await self._send(self._contract.fetch(path))
        if isinstance(outcome, RequestError):
            _require(may_fail, f"{path} still fails: {outcome}")
        else:
            _require(self._contract.logs_in(path, outcome.data), f"{path} returns a credential that does not log in")

    def _check_credentials(self) -> None:
        for lease_id, (path, data) in self._issued.items():
            if path not in self._deleted and self._has_lease(lease_id):
                _require(self._contract.logs_in(path, data), f"a credential of {path} has a lease, but does not log in")
        for path in (*self._contract.static_paths, *self._contract.dynamic_paths):
            self._vault.run(self._check_read(path, may_fail=path in self._deleted))

    def _check_own_account(self) -> None:
        for action in self._contract.own_account_actions:
            outcome = self._vault.run(self._vault.outcome(action.method, action.path, action.fields))
            is_refused = isinstance(outcome, InvalidRequest) and OWN_ACCOUNT in str(outcome)
            _require(is_refused, f"{action} is not refused for naming the mount's own account")

    def _has_lease(self, lease_id: str) -> bool:
        try:
            return bool(self._vault.write("sys/leases/lookup", {"lease_id": lease_id}).data["ttl"] > 0)
        except InvalidRequest:
            return False


def _compare(before: Mapping[str, object], after: Mapping[str, object]) -> None:
    problems = [f"{name} is left without a lease" for name in after if name not in before]
    for name, value in before.items():
        if name not in after:
            problems.append(f"{name} existed before, and was deleted")
        elif after[name] != value:
            problems.append(f"{name} has changed from {value!r} to {after[name]!r}")
    _require(not problems, "; ".join(problems))


def _steps(seconds: float) -> list[float]:
    """Divide a time into growing steps, because a job may schedule another one."""
    return [seconds * share for share in (0.01, 0.04, 0.25, 0.7)]


async def _until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110  # Some conditions depend on the time.
        await asyncio.sleep(POLL_SECONDS)


def _require(condition: object, problem: str) -> None:
    if not condition:
        raise AssertionError(problem)
