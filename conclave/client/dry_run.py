"""The output of `-output-curl-string` and `-output-policy` instead of a request. Pure."""

import re
from collections.abc import Mapping
from typing import IO, Final
from urllib.parse import urlsplit
lazy import shlex

from conclave.client.settings import Settings

_SPECIAL_IN_SHELLS: Final = re.compile(r'[\\"$`]')


def curl_command(
    method: str, url: str, headers: Mapping[str, str], body: bytes | IO[bytes] | None, settings: Settings
) -> str:
    """Return the curl command for a request. Instead of the token, it contains the command that prints it."""
    words = ["curl"] if method == "GET" else ["curl", "-X", method]
    files = {
        "--cacert": settings.ca_cert,
        "--capath": settings.ca_path,
        "--cert": settings.client_cert,
        "--key": settings.client_key,
        "--unix-socket": settings.address.partition("unix://")[2],
    }
    if not settings.is_tls_checked:
        words.append("--insecure")
    words += [f"{option} {shlex.quote(file)}" for option, file in files.items() if file]
    token_command = shlex.join(filter(None, ["conclave", "print", "token", settings.token_flag]))
    for name in sorted(headers):
        value = f"$({token_command})" if name == "X-Vault-Token" else _for_shells(headers[name])
        words += ["-H", f'"{name}: {value}"']
    if isinstance(body, bytes):
        # Single quotes cannot contain one. So each is written in double quotes, between two quoted parts.
        escaped = body.decode().replace("'", "'\"'\"'")
        words += ["-d", f"'{escaped}'"]
    return " ".join([*words, f'"{_for_shells(url)}"'])


def _for_shells(text: str) -> str:
    """Escape the characters that a shell interprets between double quotes.

    Only single quotes protect "!" from history expansion. So the double quotes are closed before it, and opened after it.
    """
    return _SPECIAL_IN_SHELLS.sub(r"\\\g<0>", text).replace("!", "\"'!'\"")


def policy_for(method: str, path: str, url: str) -> str:
    """Return a policy that allows a request."""
    names = ", ".join(f'"{name}"' for name in capabilities_for(method, path, url))
    name = path.strip("/").replace("\\", r"\\").replace('"', r"\"")
    return f'path "{name}" {{\n  capabilities = [{names}]\n}}'


def capabilities_for(method: str, path: str, url: str) -> list[str]:
    """Return the capabilities that allow a request."""
    query = urlsplit(url).query
    if method == "GET":
        granted = next((verb for verb in ("list", "scan") if f"{verb}=true" in query.split("&")), "read")
        capabilities = [granted]
    elif "recover_snapshot_id=" in query:
        capabilities = ["recover"]
    else:
        capabilities = {"DELETE": ["delete"], "PATCH": ["patch"]}.get(method, ["create", "update"])
    return [*capabilities, "sudo"] if is_protected(path) else capabilities


_SUDO: Final = (
    "auth/token/accessors",
    "auth/token/create-orphan",
    "auth/token/revoke-orphan",
    "sys/audit",
    "sys/audit/",
    "sys/auth/",
    "sys/config/auditing/",
    "sys/config/cors",
    "sys/config/ui/headers",
    "sys/config/ui/headers/",
    "sys/invitations",
    "sys/leases/lookup/",
    "sys/leases/revoke-force/",
    "sys/leases/revoke-prefix/",
    "sys/raw",
    "sys/raw/",
    "sys/remount",
    "sys/rotate",
    "sys/rotate/",
    "sys/seal",
    "sys/step-down",
    "sys/storage/raft/snapshot-auto/",
    "sys/storage/raft/snapshot-load",
    "sys/storage/raft/snapshot-load/",
    "sys/take-over",
    "sys/tls/config",
    "sys/tls/rotate",
    "sys/tls/rotate/finish",
)
"""Paths (with a trailing slash: everything below) that also need "sudo"; Vault's page "Root protected API endpoints"."""


def is_protected(path: str) -> bool:
    """Tell whether a path requires the capability "sudo"."""
    clean = path.strip("/")
    if clean in ("sys/rotate/config", "sys/rotate/keyring/config"):  # the exceptions below "sys/rotate/"
        return False
    return any(clean.startswith(name) if name.endswith("/") else clean == name for name in _SUDO)
