"""The ACME requests of the real cert-manager, which `make suite NAME=operators RECORD=1` saves.

Each line has a request with its decoded JWS, in the format of tests/kubernetes/recording.py. A replay signs it anew.
"""

import base64
import json
import re
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from typing import Any

from tests.e2e.acme.client import Acme, Reply
from tests.kubernetes.recording import RECORDINGS, VARIABLE, Exchange, differences, mapped
from tests.support.harness import wait_until

FILE = RECORDINGS / "acme" / "cert-manager.jsonl"
_ID = re.compile(r"(?<=/)[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}")
_OF_SIGNER = {"jwk", "kid", "nonce", "url", "externalAccountBinding"}
_STABLE = {"status", "type", "wildcard", "externalAccountRequired"}


def lines_of(exchanges: Iterable[Exchange]) -> Iterator[str]:
    """Yield the lines of the file. Of the polls of a started challenge, only the last one remains."""
    ids: dict[str, str] = {}
    for each in exchanges:
        method, path = each["request"].split()
        if "/acme/" not in path or "new-eab" in path or ("/authorization/" in path and "processing" in str(each)):
            continue
        request = f"{method} /{path.partition('/acme/')[2]}"
        line = {"request": _ID.sub(lambda found: ids.setdefault(found[0], f"<id-{len(ids)}>"), request)}
        line |= {name: _decoded(text) for name, text in (each["body"] or {}).items() if name != "signature"}
        form = mapped(each["response"], lambda value, key: value if key in _STABLE else "<string>")
        yield json.dumps(line | {"status": each["status"], "response": each["response"] and form}) + "\n"


def _decoded(text: str) -> object:
    fields = json.loads(base64.urlsafe_b64decode(f"{text}==") or "null")
    return fields and {name: f"<{name}>" if name in _OF_SIGNER else value for name, value in fields.items()}


def replay(acme: Acme, eab: Mapping[str, str]) -> list[Reply]:
    """Send the requests, check the responses, and return them. As in cert-manager, a nonce is from the last response."""
    replies: list[Reply] = []
    ids: list[str] = []  # of the account and the orders, which come from the header Location

    def send(each: Exchange) -> bool:
        method, path = VARIABLE.sub(lambda found: ids[int(found[0][4:-1])], each["request"]).split(" /")
        if method == "POST":
            payload = mapped(each["payload"], lambda value, key: acme.binding(eab) if key in _OF_SIGNER else value)
            acme.kid = f"{acme.base}account/{ids[0]}" if "kid" in each["protected"] else ""
            reply = acme.post(path, payload, nonce=replies[-1].headers["Replay-Nonce"], alg=each["protected"]["alg"])
        else:
            reply = acme.send(method, acme.base + path, None)
        replies.append(reply)
        ids.extend(_ID.findall(reply.headers["Location"]) if reply.status == 201 else [])
        found: Any = json.loads(reply.body) if reply.body.startswith(b"{") else reply.body.decode() or None
        if path.startswith("authorization/") and found["status"] == "pending":
            if each["response"]["status"] == "valid":
                return False
            acme.solver.present("dns-01", found["identifier"]["value"], acme.challenge(path, "dns-01")[1])
        assert (reply.status, list(differences(each["response"], found, {}))) == (each["status"], []), each["request"]
        return True

    for each in map(json.loads, FILE.read_text().splitlines()):
        wait_until(partial(send, each), "the challenge is valid")
    return replies
