"""The relay passes packets to their destination. Datagram sockets stand in for its TUN devices."""

import socket
import subprocess
import sys

from bench.harness import relay


def packet(destination, content, version=4):
    return bytes([version << 4]) + bytes(15) + socket.inet_aton(destination) + content


def test_packets_arrive_in_order_others_are_dropped_and_the_relay_exits_with_its_input():
    sender, first = socket.socketpair(type=socket.SOCK_DGRAM)
    receiver, second = socket.socketpair(type=socket.SOCK_DGRAM)
    wanted = [packet("10.0.0.2", b"one"), packet("10.0.0.2", b"two")]
    command = [sys.executable, relay.__file__, "0.001", f"10.0.0.1={first.fileno()}", f"10.0.0.2={second.fileno()}"]
    receiver.settimeout(30)

    with (
        sender,
        first,
        receiver,
        second,
        subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=(first.fileno(), second.fileno())) as process,
    ):
        for each in (packet("10.0.0.9", b"unknown"), wanted[0], packet("10.0.0.2", b"IPv6", version=6), wanted[1]):
            sender.send(each)
        received = [receiver.recv(100), receiver.recv(100)]

    assert (received, process.returncode) == (wanted, 0)
