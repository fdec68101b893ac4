"""Finds the user, host and port in the arguments for `ssh`. Pure; configuration files are not read. Source: ssh(1)."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit

from conclave.client.errors import UsageError

_OPTION_WITH_VALUE: Final = re.compile(r"[BbcDEeFIiJLlmOoPpQRSWw]")
"""The letters of the options that take a value. Options without one may precede such a letter, as in `-vp2222`."""


class Destination(NamedTuple):
    """The account to log in to; user and port are empty if the arguments do not name them."""

    user: str
    host: str
    port: str


def destination_of(arguments: Sequence[str]) -> Destination:
    """Return the destination. As in ssh, options may precede and follow the host, and the first value of a setting counts.

    Raises:
        UsageError: there is no host.
    """
    settings: dict[str, str] = {}  # It is the right operand of each `|` below, so an earlier value stays.
    words = iter(arguments)
    for word in words:
        is_option = word.startswith("-")
        if "host" in settings and (word == "--" or not is_option):
            break  # the remote command
        if not is_option:
            settings = _address(word) | settings
        elif letter := _OPTION_WITH_VALUE.search(word):
            value = word[letter.end() :] or next(words, "")  # `-p2222` or `-p 2222`
            settings = _option(letter.group(), value) | settings
    if "host" not in settings:
        raise UsageError("no host was given; expected [USER@]HOST")
    host = settings.get("hostname", settings["host"])  # `-o HostName=…` names the real host.
    return Destination(user=settings.get("user", ""), host=host, port=settings.get("port", ""))


def _address(word: str) -> dict[str, str]:
    user, _, host = word.rpartition("@")
    port = ""
    if word.startswith("ssh://"):
        try:
            url = urlsplit(word)
            user = unquote(url.username or "")
            host = url.hostname or ""
            port = str(url.port or "")
        except ValueError as error:
            raise UsageError(f"invalid destination {word}: {error}") from None
    return {name: value for name, value in (("user", user), ("host", host), ("port", port)) if value}


def _option(letter: str, value: str) -> dict[str, str]:
    match letter, value.replace("=", " ", 1).split():
        case "l", _:
            return {"user": value}
        case "p", _:
            return {"port": value}
        case "o", [name, setting]:  # `-o Port=2222` or `-o "Port 2222"`
            return {name.lower(): setting}
    return {}
