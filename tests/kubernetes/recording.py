"""The format of the files in `recordings/`: one request on each line, with the form of its response.

A value in angle brackets stands for a secret, a name or anything else that varies. `<string>` and `<number>` match any value
of that type. A response sets a variable such as `<client_token-2>`, which later requests use. `<jwt ACCOUNT AUDIENCE>`
is a new token of a service account.
"""

import base64
import json
import re
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from tests.support.servers import PostgresServer

Exchange = dict[str, Any]
RECORDINGS = Path(__file__).with_name("recordings")
VARIABLE = re.compile(r"<[a-z][\w .:/-]*>")
_JWT = re.compile(r"eyJ[\w-]+\.(eyJ[\w-]+)\.[\w-]+")
_USED_LATER = {"client_token", "accessor", "lease_id", "serial_number", "ciphertext", "token"}
_STABLE = {"type", "token_type", "errors"}


def known_values(administrator: str, kubernetes: str, kubernetes_ca: str, postgres: PostgresServer) -> dict[str, str]:
    """Return the variables that are set from the start."""
    return {
        "<administrator>": administrator,
        "<kubernetes>": kubernetes,
        "<kubernetes-ca>": kubernetes_ca,
        "<postgres>": postgres.url(),
        "<postgres-password>": postgres.ADMIN[1],
    }


def mapped(value: Any, change: Callable[[Any, str], Any], key: str = "") -> Any:
    """Return JSON in which each plain value is changed. `change` also gets the nearest key."""
    if isinstance(value, dict):
        return {name: mapped(each, change, name) for name, each in value.items()}
    return [mapped(each, change, key) for each in value] if isinstance(value, list) else change(value, key)


class Replacer:
    """Takes the secrets and names out of exchanges, in their order."""

    def __init__(self, known: Mapping[str, str]) -> None:
        self._variables = {value: name for name, value in known.items()}
        self._sent: set[str] = set()

    def replaced(self, exchange: Exchange) -> Exchange:
        sent: Exchange = mapped({name: exchange[name] for name in ("request", "headers", "body")}, self._of_request)
        return sent | {"status": exchange["status"], "response": mapped(exchange["response"], self._of_response)}

    def _of_request(self, value: Any, _key: str) -> Any:
        if not isinstance(value, str):
            return value
        for text, name in self._variables.items():
            value = value.replace(text, name)
        self._sent.add(value := _JWT.sub(_jwt_variable, value))
        return value

    def _of_response(self, value: Any, key: str) -> Any:
        if value is None or isinstance(value, bool):
            return value
        if not isinstance(value, str):
            return "<number>"
        if value and key in _USED_LATER and value not in self._sent:
            return self._variables.setdefault(value, f"<{key}-{len(self._variables)}>")
        return value if not value or value in self._sent or key in _STABLE else "<string>"


def _jwt_variable(found: re.Match[str]) -> str:
    claims = json.loads(base64.urlsafe_b64decode(f"{found[1]}=="))
    return f"<jwt {claims['sub'].rpartition(':')[2]} {claims['aud'][0]}>"


def differences(expected: Any, found: Any, variables: dict[str, str], place: str = "response") -> Iterator[str]:
    """Compare a response with its recorded form, and set its variables. It may have further fields."""
    if isinstance(expected, dict) and isinstance(found, dict):
        for name, each in expected.items():
            yield from differences(each, found.get(name, ...), variables, f"{place}.{name}")
    elif isinstance(expected, list) and isinstance(found, list) and len(expected) == len(found):
        for index, pair in enumerate(zip(expected, found, strict=True)):
            yield from differences(*pair, variables, f"{place}[{index}]")
    elif not _fits(expected, found, variables):
        yield f"{place} is {'missing' if found is ... else repr(found)}, not {expected!r}"


def _fits(expected: Any, found: Any, variables: dict[str, str]) -> bool:
    if expected == "<number>":
        return type(found) in {int, float}
    if isinstance(expected, str) and VARIABLE.fullmatch(expected):
        is_text = isinstance(found, str) and bool(found)
        return is_text and (expected == "<string>" or variables.setdefault(expected, found) == found)
    return type(expected) is type(found) and expected == found
