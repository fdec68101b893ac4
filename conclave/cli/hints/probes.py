"""Asks the server what a token can see, for advice and completion.

The user has not asked for these requests. So they are short, change nothing, and ask for no approval. They use the token's
own rights, and reveal nothing that it may not know.

A token can have a use limit, and most requests *spend a use*. A probe could then take the use that the user's own request
needs. So callers check `has_unlimited_uses` before they call a method that spends one.
"""

import re
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

from conclave.client.api import Client
from conclave.client.errors import CommandError
from conclave.client.settings import Settings

TIMEOUT_SECONDS: Final = 2.0
_MOUNTS: Final = "sys/internal/ui/mounts"
"""This route spends no use of a token."""


class Probe:
    """One token's view of a server. All requests can raise `CommandError`."""

    def __init__(self, settings: Settings) -> None:
        # The flags of the user's own request do not apply here. `show` would print a request instead of sending it.
        plain = settings._replace(show="", wrap_ttl="", mfa=(), retries_max=0, timeout_seconds=TIMEOUT_SECONDS)
        self.client = Client(plain).without_approvals()

    @cached_property
    def mounts(self) -> dict[str, dict[str, Any]]:
        """The mounts in which the token has any capability, by path: `secret/`, `auth/userpass/`."""
        data = self.client.fetch("GET", _MOUNTS).get("data") or {}
        engines = data.get("secret") or {}
        auth_methods = data.get("auth") or {}
        return engines | {f"auth/{path}": each for path, each in auth_methods.items()}

    def mount_of(self, path: str) -> str:
        """Return the visible mount of a path; "" if there is none."""
        return next((each for each in self.mounts if f"{path}/".startswith(each)), "")

    def reaches(self, path: str) -> bool:
        """Tell whether a path is in a visible mount, also of a child namespace."""
        if self.mount_of(path):
            return True
        with suppress(CommandError):
            return bool(self.client.fetch("GET", f"{_MOUNTS}/{path}"))
        return False

    @cached_property
    def has_unlimited_uses(self) -> bool | None:
        """Whether further requests cost the token nothing; None if unknown. Only Conclave tells that."""
        if not self.mounts:
            return None
        # A lookup of the token would spend a use. So Conclave adds the answer to the description of any visible mount.
        any_mount = min(self.mounts)
        data = self.client.fetch("GET", f"{_MOUNTS}/{any_mount}", params={"uses": "true"}).get("data") or {}
        is_unlimited: bool | None = data.get("conclave_unlimited_uses")
        return is_unlimited

    def is_conclave(self) -> bool:
        """Tell whether the server is known to be Conclave. This needs no token."""
        with suppress(CommandError):
            status = self.client.replaced(token="", namespace="").fetch("GET", "sys/seal-status")
            return "+conclave" in str(status.get("version"))
        return False

    def password_path(self) -> str:
        """Return the path at which the token's user can change their password; "" if none is known."""
        with suppress(CommandError):
            # Only Conclave gives True or False here. On another server, the next request would spend a use.
            if self.has_unlimited_uses is not None:
                return str(self.client.fetch("GET", "sys/internal/ui/token")["data"].get("password_path", ""))
        return ""

    def names(self, path: str) -> list[str]:
        """List a path. This spends a use."""
        listed = self.client.list_names(path)
        if not listed or not listed.data:
            return []
        return [str(name) for name in listed.data.get("keys") or ()]

    def capabilities(self, path: str) -> list[str]:
        """Return the token's capabilities at a path. This spends a use."""
        data = self.client.fetch("PUT", "sys/capabilities-self", {"paths": [path]}).get("data") or {}
        return [str(each) for each in data.get("capabilities") or ()]

    def fields(self, path: str) -> set[str]:
        """Return the fields that Conclave's help has for a path."""
        text = self.client.fetch("GET", path, params={"help": "1"}).get("help") or ""
        # The help has an indented line for each field, with its name and, in parentheses, its type.
        return set(re.findall(r"^ +(\w+) \([^()\n]*\)$", text, re.MULTILINE))
