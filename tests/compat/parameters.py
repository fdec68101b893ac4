"""Random conditions on parameters, asked of the real server and of `core.acl`: nothing is allowed here that it rejects.

    python -m tests.compat.parameters --sets 4000 --seed 1

It starts `bao server -dev`, writes one or two policies with `allowed_parameters`, `denied_parameters` and
`required_parameters` a set, makes a token of them, and writes random bodies with it, or reads with a random query. Where
we are the stricter side is counted, not shown: a denied value is compared here as text, so that no spelling of it slips
through. Not asked for are numbers as allowed values, which the real server never finds equal to a number in JSON, names that
differ in case alone, of which it takes any one, and lists where values are restricted: here they are allowed if each entry
is, as in Vault 1.21.
"""

import argparse
import json
import sys
from collections.abc import Iterator
from functools import partial
from http import HTTPStatus
from random import Random
from typing import Any, Final
from urllib.parse import urlencode

from conclave.core.policy.acl import Acl
from conclave.core.policy.language import parse_policy
from conclave.sdk.engine import Operation
from tests.compat.policies import DIFFERENCES_MAX, Server, started_server

BODIES_EACH: Final = 12
_NAMES: Final = ("A", "b", "*", "ab", "c")
_VALUES: Final = ("1", "1*", "*", "x", "*x", "*x*", "", "true")
_FIELDS: Final = ("a", "A", "b", "ab", "c", "d")
_SENT: Final[tuple[Any, ...]] = (
    "1", "11", "x", "ax", "xa", "", "true", 1, 2, 1.5, True, False, None, ["1"], ["1", "x"], [], {"k": "1"}, {},
)  # fmt: skip


_QUERIED: Final = ("1", "11", "x", "ax", "xa", "true")


def random_policy(random: Random) -> str:
    """Return a rule for one path with some conditions."""
    conditions = []
    for name in ("allowed_parameters", "denied_parameters"):
        if random.random() < 0.5:
            chosen = random.sample(_NAMES, random.randint(1, 3))
            lists = "\n".join(f'"{each}" = {json.dumps(_values(random))}' for each in chosen)
            conditions.append(f"{name} = {{\n{lists}\n}}")
    if random.random() < 0.25:
        conditions.append(f"required_parameters = {json.dumps(random.sample(('a', 'b', 'A'), random.randint(1, 2)))}")
    return 'path "kv/p" {\ncapabilities = ["create", "read", "update"]\n' + "\n".join(conditions) + "\n}"


def _values(random: Random) -> list[str]:
    return [random.choice(_VALUES) for _ in range(random.randint(0, 3))]


def is_allowed_there(server: Server, operation: Operation, fields: dict[str, Any], token: str) -> bool:
    """Whether the real server lets a token write a body, or read with a query."""
    if operation is Operation.READ:
        status, _ = server.ask("GET", f"kv/p?{urlencode(fields)}", token=token)
    else:
        status, _ = server.ask("PUT", "kv/p", fields, token)
    return status != HTTPStatus.FORBIDDEN


def compare(server: Server, random: Random) -> Iterator[tuple[bool, str]]:
    """Yield each difference of a random set: whether we are the side that allows it, and a text that shows it."""
    documents = [random_policy(random) for _ in range(random.randint(1, 2))]
    for number, document in enumerate(documents):
        status, response = server.ask("PUT", f"sys/policies/acl/p{number}", {"policy": document})
        assert status < 300, response
    names = [f"p{number}" for number in range(len(documents))]
    _, made = server.ask("POST", "auth/token/create", {"policies": names, "no_default_policy": True})
    acl = Acl.compile([parse_policy(name, document) for name, document in zip(names, documents, strict=True)])
    for _ in range(BODIES_EACH):
        operation = random.choice((Operation.UPDATE, Operation.UPDATE, Operation.READ))
        sent = _SENT if operation is Operation.UPDATE else _QUERIED
        fields = {name: random.choice(sent) for name in random.sample(_FIELDS, random.randint(0, 3))}
        there = is_allowed_there(server, operation, fields, made["auth"]["client_token"])
        here = bool(acl.check("kv/p", operation, parameters=partial(dict, fields), exists=lambda: True))
        has_list = any(isinstance(value, list) for value in fields.values())
        if there != here and not (here and has_list):
            side = "here" if here else "there"
            yield here, "\n".join([*documents, f"  {operation} of {json.dumps(fields)} is allowed {side} alone"])


def main() -> int:
    """Compare as many sets as are asked for; 1 if anything was allowed here alone."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--sets", type=int, default=4000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--port", type=int, default=21320)
    arguments = parser.parse_args()
    looser = stricter = 0
    with started_server(arguments.port) as server:
        server.ask("POST", "sys/mounts/kv", {"type": "kv"})
        for number in range(arguments.sets):
            for is_looser, text in compare(server, Random(f"{arguments.seed}-{number}")):
                looser += is_looser
                stricter += not is_looser
                if is_looser:
                    sys.stdout.write(f"set {number}:\n{text}\n")
            if looser >= DIFFERENCES_MAX:
                break
    sys.stdout.write(f"{number + 1} sets: {looser} bodies allowed here alone, {stricter} there alone\n")
    return 1 if looser else 0


if __name__ == "__main__":
    sys.exit(main())
