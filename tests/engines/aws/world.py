"""A vault in memory with an aws mount, and an account in moto."""

import asyncio
import threading
import time

from conclave.sdk import Response
from tests.support.providers.aws_front import Key
from tests.support.providers.moto import allow

WAIT_SECONDS_MAX = 30


def key_of(data):
    return Key(data["access_key"], data["secret_key"], data.get("session_token") or "")


class World:
    def __init__(self, vault, aws):
        self.vault, self.aws, self.front = vault, aws, aws.front
        self.write("sys/mounts/aws", type="aws")
        self.write("aws/config/root", **aws.config)
        self.write("aws/roles/app", credential_type="iam_user", policy_document=allow("iam:ListUsers"))

    def write(self, path, **fields):
        outcome = self.vault.write(path, fields)
        assert isinstance(outcome, Response), outcome
        return outcome

    def issue(self, role="app", **fields):
        return self.write(f"aws/creds/{role}", **fields)

    def revoke(self, issued):
        return self.vault.write("sys/leases/revoke", {"lease_id": issued.lease.lease_id, "sync": True})

    def lose_leadership_after(self, action):
        """Let AWS execute the next such call; a new term begins before the node gets the response."""
        replica = self.vault.fake.replica

        def respond(forward):
            response, changed = forward(), threading.Event()
            for call in (replica.lose_leadership, replica.lead, changed.set):
                self.vault._loop.call_soon_threadsafe(call)
            changed.wait(WAIT_SECONDS_MAX)
            return response

        self.front.on(action, respond, times=1)

    def until(self, condition, step_seconds=0):
        """Let the leader's jobs run until a condition holds; the clock advances by a step whenever none runs."""
        end = time.monotonic() + WAIT_SECONDS_MAX
        while self._is_busy() or not condition():
            assert time.monotonic() < end, self.front.calls[-5:]
            if not self._is_busy():
                self.vault.pass_time(step_seconds)
            self.vault.run(asyncio.sleep(0.002))

    def pass_time(self, seconds):
        """Advance the clock, and wait for the jobs that are due."""
        self.vault.pass_time(seconds)
        self.until(lambda: True)

    def _is_busy(self):
        return bool(self.vault.fake.vault.jobs._running)
