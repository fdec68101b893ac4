"""Hosts with distance between them, on one machine: each is a network namespace.

A host has two interfaces. A veth pair leads to this process and its load generator, without delay. A TUN device leads to the
other hosts, through `relay.py`, which delays each packet. Unlike `tc netem`, which many kernels lack, that costs CPU time.

Nothing has a name outside these namespaces, and their processes exit with this one, so nothing is left even after a crash.
"""

import contextlib
import fcntl
import os
import shutil
import struct
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from bench.harness.clusters import Host

CLIENT_ADDRESS: Final = "10.0.0.254"
_SUBNET: Final = "10.0.0.0/24"
_RELAY: Final = (sys.executable, str(Path(__file__).with_name("relay.py")))
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x4004_54CA, 0x0001, 0x1000  # <linux/if_tun.h>
_HOST_COMMANDS: Final = """\
link set lo up
address add {address}/32 dev client{number}
link set client{number} up
route add {client}/32 dev client{number}
link set nodes{number} mtu 65535 up
route add {subnet} dev nodes{number} src {address}
"""
_ROUND_TRIP: Final = """\
import socket, statistics, sys, time
def refused():
    began = time.perf_counter()
    with socket.socket() as probe:
        probe.connect_ex((sys.argv[1], 1))
    return time.perf_counter() - began
print(statistics.median(refused() for _ in range(51)))
"""
"""Times connections to a closed port: each takes one packet there, and one back."""


class NoNetwork(Exception):
    """The namespaces or their interfaces cannot be created."""


def isolate() -> None:
    """Move this process into a new network namespace, in which it has all rights. Call it before any thread starts.

    Raises:
        NoNetwork: it lacks the rights, or a program.
    """
    if missing := [name for name in ("ip", "unshare", "nsenter") if not shutil.which(name)]:
        raise NoNetwork(f"not on the PATH: {', '.join(missing)}; install iproute2 and util-linux")
    user, group = os.geteuid(), os.getegid()
    try:
        os.unshare(os.CLONE_NEWUSER | os.CLONE_NEWNET if user else os.CLONE_NEWNET)
        if user:
            for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
                Path("/proc/self", name).write_text(text)
    except OSError as error:
        raise NoNetwork(
            f"cannot create a network namespace: {error.strerror}; "
            "run as root with CAP_SYS_ADMIN, or allow unprivileged user namespaces"
        ) from None


@contextlib.contextmanager
def distant_hosts(count: int, round_trip_seconds: float) -> Iterator[list[Host]]:
    """Yield hosts with this delay between any two. `isolate` comes first.

    Raises:
        NoNetwork: the kernel lacks veth or TUN, or this process may not use them.
    """
    _ip(f"link set lo up\naddress add {CLIENT_ADDRESS}/32 dev lo")
    with contextlib.ExitStack() as stack:
        devices = [stack.enter_context(_tun(f"nodes{number}")) for number in range(count)]
        hosts = [stack.enter_context(_host(number)) for number in range(count)]
        routes = [f"{host.address}={device}" for host, device in zip(hosts, devices, strict=True)]
        stack.enter_context(_helper_process([*_RELAY, str(round_trip_seconds / 2), *routes], devices))
        yield hosts


def round_trip_seconds(source: Host, destination: Host) -> float:
    """Return the median time of a round trip between two hosts."""
    command = [*source.prefix, sys.executable, "-c", _ROUND_TRIP, destination.address]
    return float(subprocess.run(command, capture_output=True, check=True, timeout=60).stdout)


@contextlib.contextmanager
def _tun(name: str) -> Iterator[int]:
    """Yield the descriptor of a new TUN device, which also works after the device has moved to another namespace."""
    with contextlib.ExitStack() as stack:
        try:
            device = stack.enter_context(Path("/dev/net/tun").open("r+b", buffering=0))
            fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TUN | _IFF_NO_PI))
        except OSError as error:
            raise NoNetwork(f"cannot create a device with /dev/net/tun: {error.strerror}") from None
        yield device.fileno()


@contextlib.contextmanager
def _host(number: int) -> Iterator[Host]:
    with _helper_process(["unshare", "--net", "sh", "-c", "echo; exec cat"]) as pid:
        host = Host(f"10.0.0.{number + 1}", ("nsenter", f"--net=/proc/{pid}/ns/net"))
        _ip(
            f"link set nodes{number} netns {pid}\n"
            f"link add host{number} up type veth peer name client{number} netns {pid}\n"
            f"route add {host.address}/32 dev host{number} src {CLIENT_ADDRESS}"
        )
        _ip(
            _HOST_COMMANDS.format(number=number, address=host.address, client=CLIENT_ADDRESS, subnet=_SUBNET),
            host.prefix,
        )
        yield host


@contextlib.contextmanager
def _helper_process(command: Sequence[str], descriptors: Sequence[int] = ()) -> Iterator[int]:
    """Yield the id of a process that prints a line when it is ready, and exits at the end of its input."""
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, pass_fds=descriptors) as process:
        assert process.stdout is not None, "it is a pipe"
        if not process.stdout.readline():
            raise NoNetwork(f"{command[0]} has exited with status {process.wait()}")
        yield process.pid


def _ip(commands: str, prefix: Sequence[str] = ()) -> None:
    done = subprocess.run([*prefix, "ip", "-batch", "-"], input=commands, capture_output=True, text=True, check=False)
    if done.returncode:
        raise NoNetwork(f"cannot set up the network: ip: {' '.join(done.stderr.split())}")
