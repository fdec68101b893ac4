"""What a cluster held at each time, known only from its clients' requests and their own clock.

Each writer changes its own folder, one request at a time. So a folder has one possible state, or two during a request.
"""

import contextlib
import itertools
import json
import math
import random
import threading
import time
from dataclasses import dataclass

MARKER = "plain-marker"
"""Part of each mount's path, name and value."""
MOUNT = f"{MARKER}-mount"
TOLERANCE_SECONDS = 0.02
"""The cluster's time follows the wall clock slowly, and a new leader takes it from the old one."""
PAUSE_SECONDS_MAX = 0.1


@dataclass
class Change:
    """It took effect between `sent` and `acknowledged`."""

    state: object
    sent: float
    acknowledged: float = math.inf


class Timeline:
    """The states of something that only one client changes."""

    def __init__(self, first):
        self.changes = [Change(first, 0, 0)]

    @property
    def state(self):
        return self.changes[-1].state

    @contextlib.contextmanager
    def changing(self, state=None):
        self.changes.append(change := Change(state, time.time()))
        yield change
        change.acknowledged = time.time()

    def possible(self, earliest, latest):
        """Return each state that it may have had in a period, with the bounds of the time in which it had it."""
        ends = [*(each.acknowledged for each in self.changes[1:]), math.inf]
        return [
            (each.state, each.sent, end)
            for each, end in zip(self.changes, ends, strict=True)
            if each.sent <= latest + TOLERANCE_SECONDS and end >= earliest - TOLERANCE_SECONDS
        ]


def check(timelines, found, earliest, latest):
    """Require that all found states, by name, existed at one moment of a period. Return the latest such moment."""
    began, ended = 0.0, math.inf
    for name, timeline in timelines.items():
        spans = [span for state, *span in timeline.possible(earliest, latest) if state == found[name]]
        others = [f"{each.sent - latest:+.3f} s" for each in timeline.changes if each.state == found[name]]
        assert spans, f"{name} has the state of {others or 'no time at all'}"
        began, ended = max(began, spans[0][0]), min(ended, spans[-1][1])
    assert began <= ended, "a write is there, but an earlier one is missing"
    return min(ended, latest)


def read_folder(cluster, folder):
    """Return the version and the value of each secret in MOUNT/FOLDER, by name."""
    mount, _, path = folder.partition("/")
    with contextlib.closing(cluster.leader().connection()) as connection:

        def get(route):
            connection.request("GET", f"/v1/{mount}/{route}", headers={"X-Vault-Token": cluster.token})
            response = connection.getresponse()
            body = json.load(response)
            assert response.status in (200, 404), body
            return body.get("data", {})

        secrets = {name: get(f"data/{path}/{name}") for name in get(f"metadata/{path}?list=true").get("keys", ())}
    return {name: (each["metadata"]["version"], each["data"][MARKER]) for name, each in secrets.items()}


class Writer:
    """Creates, changes and deletes secrets through random nodes, until `stop`. It rests while another thread holds `turn`."""

    def __init__(self, cluster, name, seed):
        self.folder, self.timeline, self.turn = f"{MOUNT}/{name}", Timeline({}), threading.Lock()
        self._cluster, self._name, self._chooser = cluster, name, random.Random(f"{seed}/{name}")
        self._stopped = threading.Event()

    def run(self):
        with contextlib.suppress(InterruptedError):
            for number in itertools.count():
                with self.turn:
                    self._change(f"{MARKER}-{number}")
                self._pause()

    def stop(self):
        self._stopped.set()

    def _change(self, unique):
        state = dict(self.timeline.state)
        kind = self._chooser.choice(["create", "create", "update", "update", "delete"]) if state else "create"
        name = unique if kind == "create" else self._chooser.choice(list(state))
        version, _ = state.pop(name, (0, ""))
        if kind == "delete":
            with self.timeline.changing(state):
                self._insist("DELETE", f"metadata/{self._name}/{name}")
        else:
            with self.timeline.changing(state | {name: (version + 1, unique)}):
                self._insist(
                    "POST", f"data/{self._name}/{name}", {"data": {MARKER: unique}, "options": {"cas": version}}
                )

    def _insist(self, method, path, body=None):
        """Repeat a request until it has had its effect. Check-and-set prevents a second one."""
        for attempt in itertools.count():
            node = self._chooser.choice(self._cluster.nodes)
            status, response = node.request(method, f"{MOUNT}/{path}", body, self._cluster.token)
            if status in (200, 204) or (attempt and "check-and-set" in str(response)):
                return
            assert status in (0, 503), response
            self._pause()

    def _pause(self):
        if self._stopped.wait(self._chooser.uniform(0, PAUSE_SECONDS_MAX)):
            raise InterruptedError
