"""etcd members and clusters that tests start for themselves."""

import contextlib
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from tests.support.certificates import Holder
from tests.support.programs import program
from tests.support.servers import START_SECONDS_MAX, Server, free_port

ROOT = "root:root-password"


class EtcdMember(Server):
    """One member. `stop`, `freeze` and `thaw` act on it, and `resume` starts it on its data.

    Attributes:
        flags: of its next start.
        peer_url: where the other members reach it.
    """

    def __init__(self, flags: Sequence[str], tls: tuple[Holder, Holder] | None) -> None:
        super().__init__()
        self.peer_port = free_port()
        self.name = f"member-{self.port}"
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        self.peer_url = f"http://127.0.0.1:{self.peer_port}"
        self.flags = ["--bcrypt-cost=4", *flags]
        self.cluster = ""
        self.client_flags: list[str] = []
        if tls is not None:
            texts = {"pem": tls[0].pem, "key": tls[0].key_pem, "ca": tls[1].pem}
            pem, key, ca = (self.write(name, text) for name, text in texts.items())
            self.flags += [f"--cert-file={pem}", f"--key-file={key}", f"--trusted-ca-file={ca}", "--client-cert-auth"]
            self.client_flags += [f"--cert={pem}", f"--key={key}", f"--cacert={ca}"]

    def _identity_flags(self) -> list[str]:
        return [
            f"--name={self.name}", f"--data-dir={self.directory}/data", f"--initial-cluster={self.cluster}",
            f"--initial-advertise-peer-urls={self.peer_url}",
        ]  # fmt: skip

    def resume(self) -> None:
        """Start the member on its data. It serves only once its cluster has a quorum."""
        self.start(
            etcd_program("etcd"), *self._identity_flags(), f"--listen-peer-urls=http://127.0.0.1:{self.peer_port}",
            f"--listen-client-urls={self.url}", f"--advertise-client-urls={self.url}", *self.flags,
        )  # fmt: skip

    def stop(self, how: signal.Signals = signal.SIGKILL) -> None:
        """End the member, also a frozen one."""
        super().stop(how)

    def restore(self, snapshot: Path) -> None:
        """Replace the data of the stopped member with a snapshot."""
        copy = self.write("snapshot", "")
        copy.write_bytes(snapshot.read_bytes())
        self.run("rm", "-rf", self.directory / "data")
        tool = etcd_program("etcdutl" if etcd_program("etcd").with_name("etcdutl").exists() else "etcdctl")
        self.run(tool, "snapshot", "restore", copy, *self._identity_flags())

    def ask(self, *words: str | Path) -> str | None:
        """Return what an `etcdctl` command prints; None if it fails."""
        command = [etcd_program("etcdctl"), f"--endpoints={self.url}", *self.client_flags, *words]
        done = subprocess.run(command, env={}, capture_output=True, text=True, errors="replace", check=False)
        return done.stdout.strip() if done.returncode == 0 else None

    def status(self) -> dict[str, Any]:
        """Return the member's status, with `dbSize`, `leader` and `header`; empty if it does not respond."""
        text = self.ask("endpoint", "status", "--write-out=json", "--dial-timeout=1s", "--command-timeout=1s")
        return json.loads(text)[0]["Status"] if text else {}


class EtcdCluster:
    """Members on loopback ports.

    Args:
        flags: of each member.
        tls: the members' certificate, and the authority of it and of clients.
        relay: gets a member's peer port, and returns the port at which the others reach it, for tests that cut it off.
    """

    def __init__(
        self,
        size: int = 1,
        *flags: str,
        tls: tuple[Holder, Holder] | None = None,
        relay: Callable[[int], int] = lambda port: port,
    ) -> None:
        # A single member starts after one election timeout, so a short one saves time.
        timers = ("--heartbeat-interval=10", "--election-timeout=100") if size == 1 else ()
        self.members = [EtcdMember((*timers, *flags), tls) for _ in range(size)]
        for member in self.members:
            member.peer_url = f"http://127.0.0.1:{relay(member.peer_port)}"
        for member in self.members:
            member.cluster = ",".join(f"{each.name}={each.peer_url}" for each in self.members)

    @property
    def address(self) -> str:
        """The value of `address` in a storage block."""
        return ",".join(member.url for member in self.members)

    def block(self, **keys: object) -> str:
        """Return a storage block for the cluster, with further keys."""
        keys = {"address": self.address, "ha_enabled": "true", **keys}
        return 'storage "etcd" {\n' + "".join(f'  {key} = "{value}"\n' for key, value in keys.items()) + "}\n"

    def resume(self) -> None:
        """Start all members, and wait until each serves."""
        for member in self.members:
            member.resume()
        end = time.monotonic() + START_SECONDS_MAX
        while any(member.ask("get", "ready") is None for member in self.members):
            assert time.monotonic() < end, "etcd does not serve"

    def stop(self) -> None:
        """Kill all members; their data stay."""
        for member in self.members:
            member.stop()

    def leader(self) -> EtcdMember:
        """Wait for a member that leads."""
        end = time.monotonic() + START_SECONDS_MAX
        while True:
            for member in self.members:
                if (status := member.status()) and status.get("leader") == status["header"]["member_id"]:
                    return member
            assert time.monotonic() < end, "etcd has no leader"

    def ask(self, *words: str | Path) -> str:
        """Return what an `etcdctl` command prints at the first member."""
        text = self.members[0].ask(*words)
        assert text is not None, f"etcdctl {words} has failed"
        return text

    def add_user(self, name: str, password: str, prefix: str) -> None:
        """Add a user who may read and write the keys with a prefix."""
        self.ask("user", "add", f"{name}:{password}")
        self.ask("role", "add", name)
        self.ask("role", "grant-permission", name, "--prefix", "readwrite", prefix)
        self.ask("user", "grant-role", name, name)

    def enable_auth(self) -> None:
        """Require a login; `ask` logs in as root."""
        self.ask("user", "add", ROOT)
        self.ask("auth", "enable")
        for member in self.members:
            member.client_flags.append(f"--user={ROOT}")

    def remove(self) -> None:
        """End all members, and remove their data."""
        for member in self.members:
            member.remove()


@contextlib.contextmanager
def etcd_cluster(size: int = 1, *flags: str, **options: Any) -> Iterator[EtcdCluster]:
    """Yield a running cluster, and remove it; the arguments are those of `EtcdCluster`."""
    cluster = EtcdCluster(size, *flags, **options)
    try:
        cluster.resume()
        yield cluster
    finally:
        cluster.remove()


def etcd_program(name: str) -> Path:
    """CONCLAVE_TEST_ETCD names a directory with another version than Debian's."""
    other = os.environ.get("CONCLAVE_TEST_ETCD")
    return Path(other, name) if other else program(name)
