"""Sockets for every interface, and in the file system."""

import errno
import socket
from pathlib import Path

import pytest

from conclave.api.sockets.listening import UnixSocket, remove_socket, tcp_sockets, unix_socket


@pytest.mark.parametrize("host", ["", "::"])
def test_every_interface_is_listened_on_in_both_families(host: str) -> None:
    sockets = tcp_sockets(host, 0)
    try:
        assert {each.family for each in sockets} == {socket.AF_INET, socket.AF_INET6}
        assert len({each.getsockname()[1] for each in sockets}) == 1
    finally:
        for each in sockets:
            each.close()


def test_a_socket_has_its_permissions_before_anybody_connects(tmp_path: Path) -> None:
    path = tmp_path / "vault.sock"
    owner = tmp_path.stat()

    with unix_socket(UnixSocket(str(path), "0600", str(owner.st_uid), str(owner.st_gid))):
        assert path.stat().st_mode & 0o777 == 0o600
    remove_socket(str(path))

    assert not path.exists()


def test_a_socket_that_a_killed_server_left_is_replaced(tmp_path: Path) -> None:
    path = str(tmp_path / "vault.sock")
    unix_socket(UnixSocket(path)).close()

    with unix_socket(UnixSocket(path)) as listening:
        listening.listen()
        with pytest.raises(OSError, match="Address already in use"):
            unix_socket(UnixSocket(path))


def test_another_file_is_never_replaced(tmp_path: Path) -> None:
    (tmp_path / "vault.sock").write_text("precious")

    with pytest.raises(OSError, match="Address already in use"):
        unix_socket(UnixSocket(str(tmp_path / "vault.sock")))


def test_an_owner_that_does_not_exist_is_named(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match="socket_group: unknown group 'nobodys-own'"):
        unix_socket(UnixSocket(str(tmp_path / "a"), group="nobodys-own"))


@pytest.mark.parametrize("missing", [socket.AF_INET, socket.AF_INET6])
def test_a_machine_without_one_family_listens_in_the_other(monkeypatch: pytest.MonkeyPatch, missing: int) -> None:
    make = socket.socket

    def socket_of(family: int, kind: int) -> socket.socket:
        if family == missing:
            raise OSError(errno.EAFNOSUPPORT, "Address family not supported by protocol")
        return make(family, kind)

    monkeypatch.setattr(socket, "socket", socket_of)

    (only,) = tcp_sockets("::", 0)
    only.close()

    assert only.family != missing
