"""Switchovers and disasters under load, judged only by the responses that clients got. See docs/internals/faults.md.

One cluster has Raft and key shares, the other an external store and a static seal. Clients write to both, and no cluster may
serve a write while the other is the primary. `test_chaos.py` has the other rules.
"""

import contextlib
import itertools
import math
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

from tests.e2e.backup.archives import write
from tests.e2e.backup.oracle import MOUNT, Writer, check, read_folder
from tests.e2e.replication.regions import DR, catch_up, follow, status, token_with, wait_status
from tests.support.harness import WAIT_SECONDS_MAX, wait_until

WRITERS = 6
LOST_SECONDS_MAX = 5
PROMOTE = "secondary/promote"
STEPS = (
    "primary/demote",
    PROMOTE,
    "secondary/generate-public-key",
    "primary/secondary-token",
    "secondary/update-primary",
)
UNAVAILABLE = (0, 307, 503)  # On a store, a standby redirects until it has connected to the leader.
REJECTION = 400, {"errors": ["path disabled in replication DR secondary mode"]}


class Run:
    """Two paired clusters. Clients and operators have tokens with the least rights.

    Attributes:
        folders: the secrets that each writer has left.
    """

    def __init__(self, primary, secondary, bucket, seed):
        self.primary, self.secondary, self.bucket, self.chooser = primary, secondary, bucket, random.Random(seed)
        self.folders = {}
        self._numbers = itertools.count()
        self._periods = {primary: [[0, math.inf]], secondary: []}  # when each cluster may serve writes
        self._served = []
        write(primary, f"sys/mounts/{MOUNT}", type="kv-v2")
        self._client = token_with(primary, "client", {f"{MOUNT}/*": "create update delete"})
        self._tokens = {
            step: token_with(primary, f"step-{number}", {DR + step: "update" if step == PROMOTE else "update sudo"})
            for number, step in enumerate(STEPS)
        }
        catch_up(secondary, primary)

    def switch_over(self, fatal_step):
        """Swap the roles, and kill a leader during one of the `STEPS`."""
        old, new = self.primary, self.secondary

        def take(cluster, step, **fields):
            victim = self.chooser.choice([cluster, cluster, old, new])
            with self._soon(victim.leader().end) if step == fatal_step else contextlib.nullcontext():
                return self._insist(cluster, step, fields)

        with self._without_loss():
            take(old, "primary/demote")
            self._swap_roles()
            take(new, PROMOTE)
            key = take(old, "secondary/generate-public-key")
            token = take(new, "primary/secondary-token", id=old.directory.name, **key)
            assert take(old, "secondary/update-primary", **token)["discarded_writes"] == 0
            self._revive(old, new)
            catch_up(old, new)

    def lose_primary(self, *, has_faults=True):
        """Kill all its nodes, and promote the secondary. Return the seconds of acknowledged writes that are lost."""
        with self._writing() as timelines:
            time.sleep(LOST_SECONDS_MAX)  # With less, no loss could be too large.
            rotate, kill = partial(write, self.primary, "sys/rotate"), self.secondary.leader().end
            if has_faults:
                self.chooser.choice([lambda: None, rotate, kill, self.bucket.land_late])()
            time.sleep(self.chooser.uniform(0, 1.5))
            ended = time.time()
            self.primary.stop()
        self._swap_roles()
        with self._soon(self.bucket.mend):
            self._insist(self.primary, PROMOTE)
        return max(0, ended - self._check(timelines, ended - LOST_SECONDS_MAX))

    def fail_back(self):
        """Start the old primary while clients try it and the bucket is slow. Return the report of `update-primary`."""
        with self._without_loss():
            self.bucket.on("LIST", lambda forward: time.sleep(1) or forward())
            self._revive(self.primary, self.secondary)
            wait_status(self.secondary, mode="secondary")
            self.bucket.mend()
            return follow(self.secondary, self.primary)

    def check_all_folders(self):
        assert {folder: read_folder(self.primary, folder) for folder in self.folders} == self.folders

    def _insist(self, cluster, step, fields=None):
        """Repeat a step through random nodes, until it has had its effect."""

        def attempt():
            code, response = random.choice(cluster.nodes).request("POST", DR + step, fields, self._tokens[step])
            if code == 200 or (step == PROMOTE and code == 400 and status(cluster)["mode"] == "primary"):
                return response
            assert code in UNAVAILABLE, (step, code, response)
            return None

        return wait_until(attempt, f"{step} succeeds", poll_seconds=0.1).get("data")

    def _swap_roles(self):
        self._periods[self.primary][-1][1] = now = time.time()
        self._periods[self.secondary].append([now, math.inf])
        self.primary, self.secondary = self.secondary, self.primary

    @contextlib.contextmanager
    def _soon(self, action):
        """Act after 3 to 300 ms, because the steps take that long."""
        timer = threading.Timer(0.003 * 100 ** self.chooser.random(), action)
        timer.start()
        yield
        timer.join()

    def _revive(self, *clusters):
        for cluster in clusters:
            killed = [node for node in cluster.nodes if not node.is_running]
            cluster.start_nodes(killed)
            cluster.unseal(*killed)
            cluster.wait_whole()

    @contextlib.contextmanager
    def _without_loss(self):
        with self._writing() as timelines:
            yield
            _wait_writes(timelines)
        self._check(timelines, time.time())

    @contextlib.contextmanager
    def _writing(self):
        """Let new clients write to random nodes of both clusters, and yield their timelines."""
        nodes = [SimpleNamespace(request=partial(self._send, it, node)) for it in self._periods for node in it.nodes]
        both = SimpleNamespace(nodes=nodes, token=self._client)
        writers = [Writer(both, f"writer-{next(self._numbers)}", self.chooser.random()) for _ in range(WRITERS)]
        timelines = {each.folder: each.timeline for each in writers}
        with ThreadPoolExecutor(WRITERS) as threads:
            running = [threads.submit(each.run) for each in writers]
            try:
                _wait_writes(timelines)
                yield timelines
            finally:
                for each in writers:
                    each.stop()
                self._check_periods()
                for each in running:
                    each.result()

    def _send(self, cluster, node, *request):
        sent, result = time.time(), node.request(*request)
        if result == REJECTION or result[0] in UNAVAILABLE:
            return 503, None
        self._served.append((cluster, sent, time.time(), result[0]))  # A stale primary may also fail a check-and-set.
        return result

    def _check_periods(self):
        for cluster, sent, acknowledged, code in self._served:
            is_allowed = any(began <= acknowledged and sent <= ended for began, ended in self._periods[cluster])
            assert is_allowed, f"{cluster.directory.name} served a write with {code} while the other was the primary"

    def _check(self, timelines, earliest):
        write(self.primary, "cubbyhole/settled", at=earliest)  # This decides all writes with an unknown outcome.
        found = {folder: read_folder(self.primary, folder) for folder in timelines}
        self.folders |= found
        return check(timelines, found, earliest, time.time())


def _wait_writes(timelines):
    goals = [(each.changes, len(each.changes) + 3) for each in timelines.values()]
    wait_until(lambda: all(len(changes) >= goal for changes, goal in goals), "each client has written")


def race(secondaries, bucket):
    """Promote secondaries so that their claims arrive together, and return the winner. Nobody else may be uploading."""
    claims = threading.Barrier(len(secondaries), timeout=WAIT_SECONDS_MAX)
    bucket.on("PUT", lambda forward: (claims.wait(), forward())[1], times=len(secondaries))
    with ThreadPoolExecutor() as threads:
        codes = list(threads.map(lambda it: it.leader().request("POST", DR + PROMOTE, {}, it.token)[0], secondaries))
    assert sorted(codes) == [200, 400], "exactly one promotion must win"
    for cluster, code in zip(secondaries, codes, strict=True):
        assert cluster.write(cluster.leader(), "race", winner=cluster.directory.name)[0] == code
    return secondaries[codes.index(200)]
