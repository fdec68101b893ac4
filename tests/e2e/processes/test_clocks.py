"""Real nodes with workers and wrong wall clocks; needs libfaketime. `tests/e2e/stores` repeats some on PostgreSQL."""

import datetime as dt
import json
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import jwt
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.e2e.processes.faults import WallClock
from tests.support.clocks import DECADE, HOUR
from tests.support.harness import Cluster, Node, wait_until

pytestmark = pytest.mark.long

SLACK_SECONDS = 600
"""Far more than a test takes, and far less than a clock is wrong."""
KEY = ec.generate_private_key(ec.SECP256R1())


class Site(Cluster):
    """A cluster with a clock for each node, JWT logins, certificates and audit files."""

    def __init__(self, directory: Path, storage: str = "") -> None:
        super().__init__(directory, storage=storage, workers=2)
        self.clocks = {node: WallClock(directory / f"clock-{node.name}") for node in self.nodes}
        self.audit = directory / "audit.log"
        for node, clock in self.clocks.items():
            node.more_environment = clock.environment

    def set_up(self) -> None:
        self.start()
        public = KEY.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()
        for path, body in {
            "sys/audit/file": {"type": "file", "options": {"file_path": str(self.audit)}},
            "sys/auth/jwt": {"type": "jwt"},
            "auth/jwt/config": {"jwt_validation_pubkeys": [public], "jwt_supported_algs": ["ES256"]},
            "auth/jwt/role/a": {"role_type": "jwt", "user_claim": "sub", "bound_subject": "a", "token_ttl": HOUR},
            "sys/mounts/pki": {"type": "pki"},
            "pki/root/generate/internal": {"common_name": "root", "key_type": "ec"},
            "pki/roles/a": {"allow_any_name": True, "key_type": "ec", "ttl": HOUR},
        }.items():
            self.post(self.nodes[0], path, body)

    def post(self, node: Node, path: str, body: Any = None) -> Any:
        return self.insist(node, "POST", path, body)

    def restart(self, wrong: dict[Node, int]) -> None:
        """Kill some nodes, start them with these clocks, and unseal them in this order."""
        for node, seconds in wrong.items():
            node.end()
            self.clocks[node].jump(seconds)
        self.start_nodes(wrong)
        for node in wrong:
            self.post(node, "sys/unseal", {"key": self.key})

    def log_in(self, node: Node) -> str:
        signed = jwt.encode(
            {"sub": "a", "nbf": int(time.time()), "exp": int(time.time()) + 300}, jwt.Key.load(KEY, "ES256")
        )
        return str(self.post(node, "auth/jwt/login", {"role": "a", "jwt": signed})["auth"]["client_token"])

    def wait_for(self, conditions: set[str]) -> None:
        wait_until(
            lambda: all(each.conditions().keys() == conditions for each in self.nodes), f"all report {conditions}"
        )

    def check_times(self, earlier_token: str) -> None:
        for node in self.nodes * 2:
            for token in (earlier_token, self.log_in(node)):
                found = self.post(node, "auth/token/lookup", {"token": token})["data"]
                assert found["ttl"] == pytest.approx(HOUR, abs=SLACK_SECONDS)
                assert is_near(dt.datetime.fromisoformat(found["expire_time"]), HOUR)
            pem = self.post(node, "pki/issue/a", {"common_name": "a"})["data"]["certificate"]
            assert is_near(x509.load_pem_x509_certificate(pem.encode()).not_valid_before_utc)
            assert is_near(dt.datetime.fromisoformat(json.loads(self.audit.read_text().splitlines()[-1])["time"]))


def is_near(date: dt.datetime, ahead_seconds: int = 0) -> bool:
    return abs(date.timestamp() - time.time() - ahead_seconds) < SLACK_SECONDS


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    made = Site(tmp_path)
    yield made
    made.stop()
    assert not [node.name for node in made.nodes if "Traceback" in node.log.read_text()]


def test_a_clock_that_is_ahead_for_a_moment_leaves_the_backups(site: Site, tmp_path: Path) -> None:
    node, directory = site.nodes[0], tmp_path / "snapshots"
    site.nodes = [node]
    directory.mkdir()
    now = dt.datetime.now(dt.UTC)
    history = [directory / f"conclave-{now - dt.timedelta(hours=age):%Y%m%dT%H%M%SZ}.snap" for age in range(23)]
    for file in history:
        file.touch()
    node.configure(more_config=f'snapshots {{\n path = "{directory}"\n interval = "1h"\n retain = 24\n}}\n')
    site.start()

    site.clocks[node].jump(2 * HOUR)
    wait_until(lambda: "saved a scheduled snapshot" in node.log.read_text(), "a snapshot has a future name")
    site.clocks[node].back()
    until = time.time() + 5
    wait_until(lambda: until < node.request("GET", "sys/health")[1]["server_time_utc"] < until + HOUR, "time passes")

    assert sorted(directory.iterdir())[:-1] == sorted(history)


def test_a_clock_that_is_corrected_before_unsealing_leaves_no_trace(site: Site) -> None:
    site.set_up()
    node, token = site.standbys()[0], site.log_in(site.leader())

    node.end()
    site.clocks[node].jump(2 * HOUR)
    node.start()
    wait_until(lambda: "clock" in node.conditions(), "the sealed node reports its clock")
    site.clocks[node].back()
    site.unseal(node)

    site.check_times(token)
    for other in set(site.nodes) - {node}:
        other.end(signal.SIGTERM)
        other.start()
    site.wait_serving(node)
    assert site.leader() is node
    site.post(node, "auth/token/lookup", {"token": token})
    site.log_in(node)


@pytest.mark.parametrize("wrong", [DECADE, -2 * HOUR])
def test_a_leader_whose_clock_jumps_hands_over_serves_rightly_and_resumes(site: Site, wrong: int) -> None:
    site.set_up()
    node = site.leader()
    token = site.log_in(node)

    site.clocks[node].jump(wrong)

    site.check_times(token)
    wait_until(lambda: node.health() == 474 and "clock" in node.conditions(), "it reports its clock")
    assert site.leader() is not node
    site.check_times(token)
    site.clocks[node].back()
    site.wait_for(set())


@pytest.mark.parametrize("wrong", [2 * HOUR, DECADE, -DECADE])
def test_the_first_unsealed_node_does_not_spread_its_wrong_clock(site: Site, wrong: int) -> None:
    site.set_up()
    first, token = site.nodes[0], site.log_in(site.leader())

    site.restart(dict.fromkeys(site.nodes, 0) | {first: wrong})

    wait_until(lambda: "clock" in first.conditions(), "it reports its clock")
    site.log_in(site.leader())
    site.clocks[first].back()
    site.wait_for(set())
    site.check_times(token)


@pytest.mark.parametrize("wrong", [2 * HOUR, DECADE])
def test_there_is_a_way_back_after_all_clocks_were_ahead(site: Site, wrong: int) -> None:
    site.set_up()
    expired = site.log_in(site.leader())
    site.restart(dict.fromkeys(site.nodes, wrong))
    token = site.post(site.leader(), "auth/token/create", {"ttl": HOUR})["auth"]["client_token"]

    site.restart(dict.fromkeys(site.nodes, 0))

    site.wait_for({"cluster_time"})
    site.check_times(token)
    site.post(site.leader(), "sys/clock/reset")
    site.wait_for(set())
    site.check_times(token)
    assert site.leader().request("GET", "auth/token/lookup-self", token=expired)[0] == 403


@pytest.mark.parametrize("wrong", [-2 * HOUR, -DECADE])
def test_a_start_with_all_clocks_behind_revives_nothing_and_ends_with_their_correction(site: Site, wrong: int) -> None:
    site.set_up()
    node = site.leader()
    token = site.log_in(node)
    batch = site.post(node, "auth/token/create", {"ttl": 6, "type": "batch", "policies": ["a"]})["auth"]["client_token"]
    wait_until(lambda: node.request("GET", "auth/token/lookup-self", token=batch)[0] == 403, "it has expired")

    site.restart(dict.fromkeys(site.nodes, wrong))

    site.leader()
    assert 200 not in [each.request("GET", "auth/token/lookup-self", token=batch)[0] for each in site.nodes]
    site.wait_for({"cluster_time"})
    for clock in site.clocks.values():
        clock.back()
    site.wait_for(set())
    site.check_times(token)
    site.restart({node: 0})  # New connections need certificates of the right time.
    site.wait_whole()


def test_a_stop_that_begins_with_the_standbys_stores_the_time(site: Site) -> None:
    site.start()
    node = site.leader()
    began = time.time()
    batch = site.post(node, "auth/token/create", {"ttl": 9, "type": "batch", "policies": ["a"]})["auth"]["client_token"]
    wait_until(lambda: node.request("GET", "auth/token/lookup-self", token=batch)[0] == 403, "it has expired")

    assert [each.end(signal.SIGTERM) for each in sorted(site.nodes, key=lambda each: each is node)] == [0, 0, 0]
    site.restart(dict.fromkeys(site.nodes, round(began - time.time())))

    assert site.leader().request("GET", "auth/token/lookup-self", token=batch)[0] == 403


def test_a_tidy_after_a_start_with_clocks_that_are_ahead_keeps_a_revocation(site: Site) -> None:
    site.set_up()
    node = site.leader()
    serial = site.post(node, "pki/issue/a", {"common_name": "a"})["data"]["serial_number"]
    site.post(node, "pki/revoke", {"serial_number": serial})

    def status() -> Any:
        return node.request("GET", "pki/tidy-status", token=site.token)[1].get("data", {})

    site.restart(dict.fromkeys(site.nodes, DECADE))

    assert site.leader().request("POST", "pki/tidy", {"tidy_revoked_certs": True}, site.token)[0] == 202
    wait_until(lambda: status().get("state") == "Finished", "the tidy has finished")
    assert status()["revoked_cert_deleted_count"] == 0


def test_a_crash_and_a_clock_that_is_a_little_behind_revive_no_batch_token(site: Site) -> None:
    node = site.nodes[0]
    site.nodes = [node]
    site.start()
    began = time.time()
    batch = site.post(node, "auth/token/create", {"ttl": 9, "type": "batch", "policies": ["a"]})["auth"]["client_token"]
    wait_until(lambda: node.request("GET", "auth/token/lookup-self", token=batch)[0] == 403, "it has expired")

    site.restart({node: round(began - time.time()) - 2})

    assert site.leader().request("GET", "auth/token/lookup-self", token=batch)[0] == 403


def test_a_leader_that_confirms_reads_serves_none_alone(site: Site) -> None:
    site.configure(more_raft="confirm_reads = true\n  performance_multiplier = 3")
    site.start()
    leader, standbys = site.leader(), site.standbys()
    assert {each.request("GET", "auth/token/lookup-self", token=site.token)[0] for each in site.nodes * 4} == {200}

    for each in standbys:
        each.send(signal.SIGKILL)

    assert leader.request("GET", "auth/token/lookup-self", token=site.token)[0] == 503


def test_a_step_of_all_clocks_rejects_a_token_at_once_until_its_correction(site: Site) -> None:
    site.start()
    token = site.post(site.leader(), "auth/token/create", {"ttl": HOUR})["auth"]["client_token"]

    for seconds, status in ((0, 200), (2 * HOUR, 403), (0, 200)):
        for clock in site.clocks.values():
            clock.jump(seconds)

        assert {each.request("GET", "auth/token/lookup-self", token=token)[0] for each in site.nodes * 4} == {status}
