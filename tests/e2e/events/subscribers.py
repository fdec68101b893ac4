"""Subscribers beside a `Load`. Each leaves its node at random moments, and resumes at a random node with its cursor."""

import asyncio
import contextlib
import random
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from tests.e2e.events.deliveries import Delivery, Inbox, judge_deliveries
from tests.e2e.events.streams import SSE, WEBSOCKET, Ended, messages
from tests.e2e.processes.history import SHOWN_MAX
from tests.e2e.processes.load import MOUNT, PAUSE_SECONDS, Load
from tests.support.harness import WAIT_SECONDS_MAX, Node, wait_until

STAY_SECONDS: Final = (0.1, 1.0, 3.0, 8.0)
"""A subscriber stays for up to one of these: some resume often, and some see a whole fault on one connection."""
STAY_EVENTS: Final = (1, 7, 100, 1_000_000, 1_000_000, 1_000_000)
"""It also leaves after so many events, and drops those that are in its buffers."""
RESUMABLE: Final = (0, 429, 503)
LAST: Final = "last"
"""Ends the keys that are written after the load; a subscriber stops at one."""
_DATA: Final = f"{MOUNT}/data/"
_POLICY: Final = """
path "sys/events/subscribe/*" {{ capabilities = ["read"] }}
path "{pattern}" {{
  capabilities          = ["list", "subscribe"]
  subscribe_event_types = ["kv-v2/*"]
}}
"""


class _Subscriber:
    def __init__(self, load: Load, inbox: Inbox, protocol: str, token: str, target: str, seed: int) -> None:
        self.inbox = inbox
        self.cursor = ""
        self.is_done = False
        self.surprises: list[str] = []
        self.ends: Counter[str] = Counter()
        self._load = load
        self._protocol, self._token, self._target = protocol, token, target
        self._chooser = random.Random(f"{seed}/{inbox.name}")

    async def run(self) -> None:
        while not self.is_done:
            place = self._chooser.choice(self._load.places)
            unaudited = self._load.unaudited
            try:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(self._chooser.uniform(0, self._chooser.choice(STAY_SECONDS))):
                        await self._stay(place.port, self._chooser.choice(STAY_EVENTS))
                self.ends["left"] += 1
            except Ended as end:
                self.ends[str(end.status or "connection failed")] += 1
                is_unaudited = end.status == 500 and place.name in unaudited | self._load.unaudited
                if end.status not in RESUMABLE and not is_unaudited:
                    self.surprises.append(f"{place.name} ended the stream at {self.cursor}: {end}")
                await asyncio.sleep(PAUSE_SECONDS)

    async def _stay(self, port: int, events_max: int) -> None:
        async with contextlib.aclosing(
            messages(self._protocol, port, self._token, self._target, self.cursor)
        ) as stream:
            async for self.cursor, event in stream:
                if event is not None:
                    self._take(event)
                    events_max -= 1
                if self.is_done or not events_max:
                    return

    def _take(self, event: Any) -> None:
        metadata = event["data"]["event"]["metadata"]
        key = metadata["path"].removeprefix(_DATA)
        if any(self._load.canary in text for name, text in metadata.items() if not name.endswith("path")):
            self.surprises.append(f"an event contains a value: {metadata}")
        if key.endswith(LAST):
            self.is_done = True
        elif key.startswith(self._load.canary):
            write = (key, int(metadata["current_version"]))
            self.inbox.deliveries.append(Delivery(write, self.cursor, time.monotonic()))


class Subscribers:
    """Four subscribers: both protocols for all events, one with a pattern, and one that a policy limits."""

    def __init__(self, load: Load, node: Node, seed: int) -> None:
        self._load = load
        self._groups = by_pattern, by_policy = f"{load.canary}-g0-", f"{load.canary}-g1-"
        self._ask(node, "sys/policies/acl/subscriber", {"policy": _POLICY.format(pattern=f"{_DATA}{by_policy}*")})
        limited = self._ask(node, "auth/token/create", {"policies": ["subscriber"]})["auth"]["client_token"]
        self._all = [
            _Subscriber(load, Inbox(name, prefix, []), protocol, token, target, seed)
            for name, prefix, protocol, token, target in (
                ("SSE", "", SSE, load.token, "*"),
                ("WebSocket", "", WEBSOCKET, load.token, "kv-v2/data-write"),
                ("with a pattern", by_pattern, SSE, load.token, f"kv*?path={_DATA}{by_pattern}*"),
                ("with a policy", by_policy, WEBSOCKET, limited, "*"),
            )
        ]
        self._is_ending = False
        self._errors: list[str] = []
        self._thread = threading.Thread(target=self._run, name="subscribers")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Run them in a thread. The block starts once each has a cursor."""
        self._thread.start()
        try:
            wait_until(lambda: self._errors or all(each.cursor for each in self._all), "all subscribers have a cursor")
            assert not self._errors, self._errors
            yield
        finally:
            self._is_ending = True
            self._thread.join()

    def judge(self, node: Node, versions: Mapping[str, Sequence[str]]) -> list[str]:
        """After the load has ended, let the subscribers catch up, and return what is wrong."""
        for prefix in self._groups:
            self._ask(node, f"{_DATA}{prefix}{LAST}", {"data": {"value": LAST}})
        self._thread.join(2 * WAIT_SECONDS_MAX)
        self._is_ending = True
        self._thread.join()
        return [
            *self._errors,
            *(f"subscriber {each.inbox.name} did not catch up" for each in self._all if not each.is_done),
            *(f"subscriber {each.inbox.name}: {what}" for each in self._all for what in each.surprises[:SHOWN_MAX]),
            *judge_deliveries([each.inbox for each in self._all], self._load.history.operations, versions),
        ]

    @property
    def notes(self) -> list[str]:
        """A line about each subscriber, for the report."""
        return [
            f"subscriber {each.inbox.name}: {len(each.inbox.deliveries)} events; streams ended: "
            + ", ".join(f"{count} times {end}" for end, count in sorted(each.ends.items()))
            for each in self._all
        ]

    def _ask(self, node: Node, path: str, fields: Any) -> Any:
        def response() -> list[Any]:
            status, content = node.request("POST", path, fields, self._load.token)
            assert status in (200, 204, 503), content
            return [] if status == 503 else [content]

        return wait_until(response, f"{node.name} serves {path}")[0]

    def _run(self) -> None:
        try:
            asyncio.run(self._run_all())
        except ExceptionGroup as errors:
            self._errors += [f"a subscriber failed: {error!r}" for error in errors.exceptions]

    async def _run_all(self) -> None:
        async with asyncio.TaskGroup() as group:
            tasks = {group.create_task(each.run()) for each in self._all}
            while tasks and not self._is_ending:
                _, tasks = await asyncio.wait(tasks, timeout=0.1)
            for task in tasks:
                task.cancel()
