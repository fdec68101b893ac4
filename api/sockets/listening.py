"""Listening sockets: TCP for one address or every interface, and sockets in the file system.

The sockets are returned bound and non-blocking. The caller calls `listen` on them.
"""

import contextlib
import errno
import grp
import os
import pwd
import socket
import stat
from pathlib import Path
from typing import Final

from msgspec import Struct

BACKLOG: Final = 4096
"""Connections that may wait to be accepted."""
EVERYWHERE: Final = frozenset({"", "::"})
"""Hosts that mean every interface, with IPv4 and IPv6, as in Go; "0.0.0.0" is IPv4 only."""
_NO_SUCH_FAMILY: Final = frozenset({errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL})
"""The errors of a machine without IPv6, or without IPv4."""
_UNCHANGED_ID: Final = -1
"""As a user or a group, this makes `os.chown` keep the present one."""


class UnixSocket(Struct, frozen=True):
    """A socket in the file system; empty attributes keep the process's defaults."""

    path: str
    mode: str = ""  # octal
    user: str = ""  # name or number
    group: str = ""  # name or number


def tcp_sockets(host: str, port: int) -> list[socket.socket]:
    """Return sockets bound to an address: one, or for every interface one per address family.

    Args:
        host: an address or a name; see `EVERYWHERE`.
        port: 0 selects a free port, the same for all.

    Raises:
        OSError: the address is not available.
    """
    if host not in EVERYWHERE:
        family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)[0]
        return [_bound(family, address)]
    return _on_every_interface(port)


def _on_every_interface(port: int) -> list[socket.socket]:
    """Return a socket for IPv4 and one for IPv6, or only one if this machine lacks the other family."""
    sockets: list[socket.socket] = []
    missing_family: OSError | None = None
    for family, everything in ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::")):  # noqa: S104  (as configured)
        try:
            if sockets:  # For port 0, the kernel has chosen the port of the first socket.
                _, port = sockets[0].getsockname()
            sockets.append(_bound(family, (everything, port)))
        except OSError as error:
            if error.errno not in _NO_SUCH_FAMILY:
                for each in sockets:
                    each.close()
                raise
            missing_family = error
    if not sockets:
        assert missing_family is not None, "without an error, there must be a socket"
        raise missing_family
    return sockets


def _bound(family: int, address: tuple[object, ...]) -> socket.socket:
    bound = socket.socket(family, socket.SOCK_STREAM)
    try:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:  # Otherwise "::" could cover IPv4, too, which has its own socket on this port.
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        bound.bind(address)
    except OSError:
        bound.close()
        raise
    bound.setblocking(False)
    return bound


def defer_accept(listening: socket.socket) -> None:
    """Let the kernel report a connection with its first bytes, or after a second, so that a process wakes once for both."""
    with contextlib.suppress(OSError, AttributeError):  # Only TCP on Linux has the option.
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 1)


def unix_socket(settings: UnixSocket) -> socket.socket:
    """Return a socket in the file system, with its owner and permissions set before clients can connect.

    Replaces a socket left by a stopped server, but neither one in use nor any other file.

    Raises:
        OSError: the socket cannot be created.
        ValueError: the user or group does not exist.
    """
    user = _user(settings.user)
    group = _group(settings.group)
    path = Path(settings.path)
    remove_stale(path)
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listening.bind(settings.path)
        if user != _UNCHANGED_ID or group != _UNCHANGED_ID:
            os.chown(path, user, group)
        if settings.mode:
            path.chmod(int(settings.mode, 8))
    except OSError:
        listening.close()
        raise
    listening.setblocking(False)
    return listening


def remove_stale(path: Path) -> None:
    """Remove a socket that a stopped server has left.

    Raises:
        OSError: it is in use, or cannot be removed.
    """
    if not path.is_socket():
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink()
        else:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE), str(path))


def _user(text: str) -> int:
    """Return the number of a user that is given by name or number."""
    if not text:
        return _UNCHANGED_ID
    if text.isdecimal():
        return int(text)
    try:
        return pwd.getpwnam(text).pw_uid
    except KeyError:
        raise ValueError(f"socket_user: unknown user {text!r}") from None


def _group(text: str) -> int:
    """Return the number of a group that is given by name or number."""
    if not text:
        return _UNCHANGED_ID
    if text.isdecimal():
        return int(text)
    try:
        return grp.getgrnam(text).gr_gid
    except KeyError:
        raise ValueError(f"socket_group: unknown group {text!r}") from None


def remove_socket(path: str) -> None:
    """Remove a socket from the file system when its server stops."""
    file = Path(path)
    try:
        if stat.S_ISSOCK(file.stat().st_mode):
            file.unlink()
    except OSError:  # the file or its directory no longer exists
        return
