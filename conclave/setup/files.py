"""The files that `conclave setup` writes. It replaces only its own, unedited ones, and keeps a copy even of those.

`Machine` has this machine's paths and its service. `Progress` is what setup remembers between runs, including a digest of
each content that it wrote. Its `admission` is what an existing cluster has told a joining node; the first node has none.
"""

import json
import os
import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

from conclave.client.errors import CommandError
from conclave.config.addresses import addresses, join, node_name, split
from conclave.config.reader import ConfigError, load
from conclave.config.schema import Listener
from conclave.formats.files import exists, replacing
from conclave.setup.machine import Machine, packaged
from conclave.setup.progress import Progress, digest

OWN_TLS_FILES: Final = {"tls-cert": "tls.pem", "tls-key": "tls-key.pem", "ca-cert": "ca.pem"}
"""The copies of an operator's own files, by flag."""


class File(NamedTuple):
    path: Path
    content: bytes
    is_secret: bool = False  # a dry run does not print its content


def configuration(machine: Machine, progress: Progress) -> File:
    """Return the server's configuration, without its seal."""
    host = progress.host
    port = progress.port
    admission = progress.admission
    first_plain_name = next((each for each in progress.names if "*" not in each), "")
    general: dict[str, object] = {
        "cluster_name": admission.cluster_name if admission else first_plain_name,
        "api_addr": progress.address,
        "cluster_addr": f"https://{join(host, port + 1)}",
        "ui": True,
        "pid_file": machine.pid_file,
    }
    node_id = admission.node_id if admission else ""
    storage = {"path": machine.data, "node_id": node_id or node_name(host, port)}
    members = admission.api_addresses if admission else ()
    joins = [
        block("retry_join", {"leader_api_addr": each, "leader_ca_cert_file": progress.ca_file})
        for each in members
        if each != progress.address
    ]
    is_ip_or_localhost = re.fullmatch(r"[\d.]+|.*:.*|localhost", host) is not None
    # Debian resolves a machine's own name to loopback, so a node with a name listens on all interfaces.
    bound = host if is_ip_or_localhost else "0.0.0.0"  # noqa: S104
    listener: dict[str, object] = {"address": join(bound, port), "cluster_address": join(bound, port + 1)}
    if progress.is_tls_managed:
        listener |= {"tls_cert_file": machine.tls / "node.pem", "tls_managed": True}
    else:
        certificate, key = (machine.config / OWN_TLS_FILES[flag] for flag in ("tls-cert", "tls-key"))
        listener |= {"tls_cert_file": certificate, "tls_key_file": key, "tls_auto_reload": True}
    audit: dict[str, object] = {"file_path": machine.audit_log}
    # A new cluster chains its audit log. A joining node does what the members do, because all must agree.
    if admission is None or admission.audit_chain:
        audit["chain"] = "true"
    parts = [
        "# Written by `conclave setup`. You may edit this file: setup keeps your changes.\n" + _assignments(general),
        block('storage "raft"', storage, *joins),
        block('listener "tcp"', listener),
        block('audit "file" "file"', {}, block("options", audit)),
        block("snapshots", {"allowed_paths": [machine.backups]}),
    ]
    return File(machine.config_file, "\n".join(parts).encode())


def configured_address(machine: Machine, progress: Progress) -> tuple[str, int]:
    """Return the node's host and port, which the operator may have changed since `setup` wrote them."""
    with suppress(ConfigError):  # The server will report an invalid configuration.
        config = load([machine.config], machine.environment).config
        where = addresses(config, lambda: progress.host)
        bound = {split(each.address) for each in config.listener if isinstance(each, Listener)}
        host = urlsplit(where.api).hostname or ""
        port = urlsplit(where.api).port or 443
        # A new api_addr need not mean that the node has moved. It may be a load balancer's address, so it must match a
        # listener, or else the cluster address's host and a listener's port. It may also be another name for the old address,
        # so no listener may have that one any more.
        bound_ports = {bound_port for _, bound_port in bound}
        is_this_node = (host, port) in bound or (host == split(where.cluster)[0] and port in bound_ports)
        has_old_listener = (progress.host, progress.port) in bound
        if is_this_node and not has_old_listener:
            return host, port
    return progress.host, progress.port


def block(head: str, values: Mapping[str, object], *inner: str) -> str:
    """Return a block of HCL, without its empty values."""
    body = "\n".join(filter(None, [_assignments(values), *inner]))
    indented = re.sub(r"(?m)^(?=.)", "  ", body)  # Empty lines stay empty.
    return head + " {\n" + indented + "}\n"


def _assignments(values: Mapping[str, object]) -> str:
    texts = {
        key: json.dumps(each, default=str, ensure_ascii=False) for key, each in values.items() if each not in (None, "")
    }
    width = max(map(len, texts), default=0)
    return "".join(f"{key:{width}} = {text}\n" for key, text in texts.items())


def writable(files: Sequence[File], progress: Progress) -> Iterator[File]:
    """Yield the files that may be written, and raise `CommandError` if somebody else's file is in the way.

    A file may be written if it is missing, is as `setup` wrote it, already has the new content, or is the packaged example. A
    file that the operator has edited is skipped if the new content is what `setup` last wrote there.
    """
    for file in files:
        if (
            not exists(file.path)
            or progress.has_written(file.path)
            or file.path.read_bytes() in (file.content, packaged("conclave.hcl").encode())
        ):
            yield file
            continue
        last_written_digest = progress.written.get(str(file.path), [""])[-1]
        if last_written_digest != digest(file.content):
            raise CommandError(f"{file.path} was written or edited by hand. To let setup replace it, move it away.")


def install(files: Sequence[File], machine: Machine, progress: Progress) -> None:
    """Write files that the server may only read, and the missing ones of its service."""
    # The digests are saved first. So if setup is interrupted, its next run recognises the written files as its own.
    for file in files:
        progress.written.setdefault(str(file.path), []).append(digest(file.content))
    progress.save(machine.progress_file)
    for path, content, _ in files:
        if exists(path) and path.read_bytes() != content:
            path.rename(f"{path}.{time.time_ns()}.old")  # The old file is kept, because it may have the key of a seal.
        _, server_group = machine.owner()
        write(path, content, 0o640, owner=(-1, server_group))
    for path, text in machine.service_files():
        if not exists(path):
            path.parent.mkdir(exist_ok=True)
            write(path, text.encode(), 0o644)


def write(path: Path, content: bytes, mode: int, owner: tuple[int, int] = (-1, -1)) -> None:
    """Create or replace a file. `owner` has the ids of its user and its group; -1 leaves that of a new file."""
    with replacing(path) as opened:
        os.fchown(opened.fileno(), *owner)
        os.fchmod(opened.fileno(), mode)
        opened.write(content)
