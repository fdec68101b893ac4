"""Replacing a file."""

import errno
import fcntl
import os

import pytest

from conclave.formats.files import exists, is_directory, replacing, sync_file


@pytest.fixture
def target(tmp_path):
    (tmp_path / "target").write_bytes(b"old")
    return tmp_path / "target"


def test_the_file_is_synced_before_it_gets_its_name_and_the_directory_afterwards(target, monkeypatch):
    syncs = []
    monkeypatch.setattr(os, "fsync", lambda file: syncs.append((os.fstat(file).st_ino, target.read_bytes())))
    with replacing(target) as file:
        file.write(b"new")

    assert syncs == [(target.stat().st_ino, b"old"), (target.parent.stat().st_ino, b"new")]


def test_an_interruption_leaves_only_the_old_file(target):
    with pytest.raises(KeyboardInterrupt), replacing(target):
        raise KeyboardInterrupt

    assert [each.read_bytes() for each in target.parent.iterdir()] == [b"old"]


def test_a_link_is_replaced_by_a_private_file(target):
    link = target.with_name("link")
    link.symlink_to(target)
    with replacing(link) as file:
        file.write(b"new")

    assert (link.lstat().st_mode, link.read_bytes(), target.read_bytes()) == (0o100600, b"new", b"old")


def test_a_full_disk_leaves_only_the_old_file(target):
    full = os.open("/dev/full", os.O_WRONLY)
    with pytest.raises(OSError, match="No space"), replacing(target) as file:  # noqa: PT012  (the block's end fails)
        file.write(b"new")
        os.dup2(full, file.fileno())
    os.close(full)

    assert [each.read_bytes() for each in target.parent.iterdir()] == [b"old"]


@pytest.mark.parametrize(
    ("code", "expected"), [(0, ["full"]), (errno.ENOTSUP, ["full", "fsync"]), (errno.EIO, ["full", "failed"])]
)
def test_macos_flushes_the_drive_unless_the_file_system_cannot(monkeypatch, code, expected):
    calls = []

    def control(_descriptor, command):
        calls.append({51: "full"}[command])
        if code:
            raise OSError(code, os.strerror(code))

    monkeypatch.setattr("sys.platform", "darwin")
    monkeypatch.setattr(fcntl, "fcntl", control)
    monkeypatch.setattr(os, "fsync", lambda _: calls.append("fsync"))

    try:
        sync_file(0)
    except OSError:
        calls.append("failed")

    assert calls == expected


def test_an_error_does_not_count_as_a_missing_file(target):
    assert [exists(each) for each in (target, target / "below", target.with_name("none"))] == [True, False, False]
    assert [is_directory(each) for each in (target.parent, target, target / "below")] == [True, False, False]
    for check in (exists, is_directory):
        with pytest.raises(OSError, match="too long"):
            check(target.with_name("x" * 300))
