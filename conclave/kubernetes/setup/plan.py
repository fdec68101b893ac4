"""The input of `conclave kubernetes setup` as a `Plan`, the checks of that input, and the `Report` of a run.

The command sets up one or both plugins of kube-apiserver: the *signer*, which signs the tokens of service accounts, and the
*kms* plugin, which encrypts with a transit key. Each plugin logs in to Conclave, and uses one mount there.
"""

import re
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import Final, Literal
from urllib.parse import urlsplit

from msgspec import Struct

from conclave.client.errors import UsageError

SOCKET_BYTES_MAX: Final = 107
"""Linux's limit for the path of a Unix socket."""
TOKEN_SECONDS_MIN: Final = 600
"""kube-apiserver exits if its signer reports a lower maximum."""
_WORD: Final = r"[A-Za-z0-9](?:[A-Za-z0-9_.-]{0,126}[A-Za-z0-9])?"
"""A key's name, or a segment of a mount's path. It has no character with a meaning in a policy's path or in a URL."""
_NAME: Final = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,38}[a-z0-9])?")
_HOST_AND_PORT: Final = re.compile(r"(?:[A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\]):(?P<port>[0-9]{1,5})")
_PORT_MAX: Final = 65_535


class Plugin(Struct, frozen=True):
    """One of the two plugins.

    Attributes:
        kind: its command, which also names its files.
        role: the name of its role and of its policy.
        key: the transit key; empty for the signer.
        listen: host:port for health and metrics, or "".
    """

    kind: Literal["signer", "kms"]
    role: str
    mount: str
    key: str = ""
    listen: str = ""


class Server(Struct, frozen=True):
    """How the plugins reach the vault. Without `authorities_pem`, they trust the system's."""

    addresses: tuple[str, ...]
    namespace: str = ""
    authorities_pem: str = ""
    tls_server_name: str = ""


class Plan(Struct, frozen=True, kw_only=True):
    """The flags of one run. The three directories are those of the control-plane machines.

    Attributes:
        name: that of the Kubernetes cluster.
        issuer, algorithm, token_seconds_max: empty and 0 stand for the signer's present setting, or the default.
        old_keys_pem: the public keys that have signed the cluster's tokens so far.
        auth: how the plugins log in: "approle" or "cert".
        plugin_ca_pem: the CA of the plugins' certificates, for the auth method cert.
        addresses: the URLs at which the plugins reach Conclave; if empty, `location.py` finds them.
        deploy: how the plugins run: as a "static-pod" of `image`, or by "systemd", which starts `program`.
        overwrites: whether to reset policies, roles and files that differ.
    """

    name: str
    signer: Plugin | None
    kms: Plugin | None
    issuer: str
    algorithm: str = ""
    token_seconds_max: int
    old_keys_pem: tuple[str, ...]
    auth: str
    auth_mount: str
    plugin_ca_pem: str
    addresses: tuple[str, ...]
    deploy: str
    image: str
    program: str
    config_directory: PurePosixPath
    socket_directory: PurePosixPath
    state_directory: PurePosixPath
    overwrites: bool

    @property
    def plugins(self) -> list[Plugin]:
        return [plugin for plugin in (self.signer, self.kms) if plugin]

    def socket(self, plugin: Plugin) -> str:
        return str(self.socket_directory / f"{plugin.kind}.sock")


@dataclass
class Report:
    """What a run has changed, and what the operator must look at."""

    changes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def check(plan: Plan) -> None:
    """Check the input before anything is changed.

    Raises:
        UsageError: a flag has a value that the server, Kubernetes or systemd cannot use.
    """
    _require(_NAME.fullmatch(plan.name), "-name must have 1 to 40 lower-case letters, digits and inner hyphens")
    _require(plan.auth in {"approle", "cert"}, "-auth must be approle or cert")
    _require(plan.deploy in {"static-pod", "systemd"}, "-deploy must be static-pod or systemd")
    _require(plan.auth != "cert" or plan.plugin_ca_pem, "-auth=cert needs -plugin-ca")
    _require(
        not plan.issuer or _is_plain_text(plan.issuer), "-issuer must not contain spaces or unprintable characters"
    )
    _require(_is_plain_text(plan.image), "-image must be an image's name, such as registry.example.com/conclave:1.0")
    _require(
        not plan.token_seconds_max or plan.token_seconds_max >= TOKEN_SECONDS_MIN,
        "-max-token-ttl must be at least 10m, or the API server does not start",
    )
    _check_mount("-auth-mount", plan.auth_mount)
    for address in plan.addresses:
        _require(is_url(address), "-plugin-address must be a URL like https://vault-1.example.com:8200")
    for plugin in plan.plugins:
        _check_plugin(plugin)
    if plan.signer and plan.kms:
        _require(plan.signer.mount != plan.kms.mount, "-signer-mount and -kms-mount must differ")
        _require(
            not plan.kms.listen or plan.signer.listen != plan.kms.listen, "-signer-listen and -kms-listen must differ"
        )
    _check_paths(plan)


def is_url(address: str) -> bool:
    """Tell whether this is the HTTP address of a server, without credentials, path or query."""
    try:
        parts = urlsplit(address)
        has_host = bool(parts.hostname) and parts.port != 0 and "@" not in parts.netloc
    except ValueError:
        return False
    return has_host and _is_plain_text(address) and address in {f"http://{parts.netloc}", f"https://{parts.netloc}"}


def _check_plugin(plugin: Plugin) -> None:
    _check_mount(f"-{plugin.kind}-mount", plugin.mount)
    if plugin.kind == "kms":
        _require(re.fullmatch(_WORD, plugin.key), "-kms-key must have letters and digits, and between them . _ -")
    if plugin.listen:
        found = _HOST_AND_PORT.fullmatch(plugin.listen)
        is_valid = found is not None and 0 < int(found["port"]) <= _PORT_MAX
        _require(is_valid, f"-{plugin.kind}-listen must be HOST:PORT, such as 127.0.0.1:8110")


def _check_mount(flag: str, path: str) -> None:
    is_valid = all(re.fullmatch(_WORD, part) for part in path.split("/"))
    _require(is_valid, f"{flag} must have letters and digits, and between them . _ - /")


def _check_paths(plan: Plan) -> None:
    paths = {
        "-config-dir": plan.config_directory,
        "-socket-dir": plan.socket_directory,
        "-state-dir": plan.state_directory,
        "-program": PurePosixPath(plan.program),
    }
    for flag, path in paths.items():
        _require(str(path).isprintable(), f"{flag} must not contain unprintable characters")
        _require(
            path.is_absolute() and path.name and ".." not in path.parts,
            f'{flag} must be an absolute path below /, without ".."',
        )
    _require(not set(plan.program) & set("\"'\\$"), "-program must not contain quotes, $ or \\: systemd rejects them")
    _require(
        not set(str(plan.socket_directory)) & set("%?#"), "-socket-dir must not contain % ? #: it is part of a URL"
    )
    for plugin in plan.plugins:
        is_short = len(plan.socket(plugin).encode()) <= SOCKET_BYTES_MAX
        _require(is_short, f"-socket-dir is too long: the path of a socket has at most {SOCKET_BYTES_MAX} bytes")


def _is_plain_text(text: str) -> bool:
    return bool(text) and text.isprintable() and " " not in text


def _require(condition: object, message: str) -> None:
    if not condition:
        raise UsageError(message)
