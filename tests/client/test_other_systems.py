"""What the client does only on Windows or macOS."""

import socket
import ssl
import sys
from pathlib import Path

import pytest

from conclave.client import tls
from conclave.client.api import Client
from conclave.client.errors import Unreachable
from conclave.client.settings import Settings
from conclave.formats import files
from tests.support.authority import certificate


def test_macos_supplies_the_authorities_that_python_lacks(monkeypatch, tmp_path):
    (tmp_path / "cert.pem").write_text(certificate("Apple's choice"))
    paths = ssl.get_default_verify_paths()._replace(cafile=None)
    monkeypatch.setattr(ssl, "get_default_verify_paths", lambda: paths)
    monkeypatch.setattr(tls, "MACOS_AUTHORITIES", tmp_path / "cert.pem")
    monkeypatch.setattr(sys, "platform", "darwin")
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    monkeypatch.delenv("SSL_CERT_DIR", raising=False)

    assert "Apple's choice" in str(tls.tls_context(Settings("https://127.0.0.1")).get_ca_certs())


def test_a_system_without_unix_sockets_says_so(monkeypatch, tmp_path):
    monkeypatch.delattr(socket, "AF_UNIX")

    with pytest.raises(Unreachable, match="no Unix sockets"):
        Client(Settings(f"unix://{tmp_path}/socket", retries_max=0)).read("a")


def test_a_file_is_replaced_once_its_reader_has_closed_it(monkeypatch, tmp_path):
    def busy_once(*_):
        monkeypatch.undo()
        raise PermissionError

    monkeypatch.setattr(files, "READER_PAUSES_SECONDS", (0,))
    monkeypatch.setattr(Path, "replace", busy_once)

    with files.replacing(tmp_path / "token") as file:
        file.write(b"new")

    assert (tmp_path / "token").read_bytes() == b"new"
