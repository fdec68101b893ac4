"""The real nginx."""

import getpass
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.support.certificates import LOOPBACK, issue
from tests.support.harness import free_ports, wait_until
from tests.support.programs import program


def nginx_in(directory: Path) -> list[str]:
    """Return the command of an nginx that reads `sites/*.conf` in a directory."""
    temporary = "".join(f"{kind}_temp_path temp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (directory / "sites").mkdir(parents=True)
    (directory / "nginx.conf").write_text(
        f"user {getpass.getuser()}; daemon off; pid nginx.pid; error_log stderr notice; events {{}}"
        f"http {{ access_log off; {temporary} include sites/*.conf; }}"
    )
    return [str(program("nginx")), "-e", "stderr", "-p", str(directory), "-c", "nginx.conf"]


@contextmanager
def running_nginx(command: list[str], log: Path) -> Iterator[None]:
    """Run the command of `nginx_in`, once its sites are written."""
    with log.open("wb") as opened, subprocess.Popen(command, stderr=opened) as process:
        try:
            wait_until(lambda: "start worker process" in log.read_text() or process.poll() is not None, "nginx runs")
            assert process.poll() is None, log.read_text()
            yield
        finally:
            process.terminate()


@contextmanager
def tls_proxy(directory: Path, upstream: str, directives: str = "") -> Iterator[str]:
    """Yield the address of a proxy with a self-signed certificate. Its location has `proxy_pass` and the directives."""
    (port,) = free_ports(1)
    directory /= f"nginx-{port}"
    command = nginx_in(directory)
    pem = issue("CN=proxy", None, LOOPBACK).save(directory / "proxy.pem")
    (directory / "sites/proxy.conf").write_text(
        f"server {{ listen 127.0.0.1:{port} ssl; ssl_certificate {pem}; ssl_certificate_key {pem};"
        f"location / {{ proxy_pass {upstream}; {directives}\n}} }}"
    )
    with running_nginx(command, directory / "log"):
        yield f"https://127.0.0.1:{port}"
