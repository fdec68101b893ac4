"""Random operations on versioned secrets, played on the real server and on ours: both must answer the same to each.

    python -m tests.compat.versions --operations 3000 --seed 1

One node of each runs on loopback ports. Few names and small numbers are used, so that versions are pushed out,
deleted, brought back, destroyed and written under conditions again and again. What is compared is status and body, ids
and times made neutral (masks.py); the first difference ends it, for all that follows would differ too.
"""

import argparse
import json
import sys
import sysconfig
import tempfile
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, Final

from tests.compat.masks import Masks, differences
from tests.support.harness import Cluster, HttpResponse, started, wait_until
from tests.support.harness.clients import exchange

MERGE_PATCH: Final = {"Content-Type": "application/merge-patch+json"}
_NAMES: Final = ("a", "b", "d/a", "d/b")
_MASKS: Final = Masks({})

Ask = tuple[str, str, Any]
"""Method, path below the mount, body or None."""


def _versions(random: Random) -> dict[str, Any]:
    return {"versions": [random.randint(-1, 8) for _ in range(random.randint(1, 2))]}


def _secret(random: Random) -> dict[str, Any]:
    return {random.choice("xy"): random.choice([1, "s", None, {"n": {"m": 1}}, [1]])}


def _settings(random: Random) -> dict[str, Any]:
    return random.choice(
        [
            {"max_versions": random.randint(0, 5)},
            {"cas_required": random.random() < 0.3},
            {"delete_version_after": random.choice(["0s", "1h", "2h"])},
        ]
    )


def _metadata(random: Random) -> dict[str, Any]:
    custom: dict[str, Any] = {"custom_metadata": random.choice([{}, {"a": "b"}, None])}
    return random.choice([_settings(random), custom, {}])


def _changed_metadata(random: Random) -> dict[str, Any]:
    settings = _settings(random)
    if settings.get("delete_version_after") == "0s":
        settings = {}  # the real server takes this for nothing said: a patch cannot set it back there
    return random.choice(
        [
            settings,
            {"max_versions": None},
            {"custom_metadata": random.choice([{"a": None}, {"c": "d"}, None])},
        ]
    )


_OPERATIONS: Final[tuple[Callable[[Random, str], Ask], ...]] = (
    lambda random, name: ("POST", f"data/{name}", {"data": _secret(random)}),
    lambda random, name: ("PUT", f"data/{name}", {"data": _secret(random)}),
    lambda random, name: ("POST", f"data/{name}", {"data": {"x": 1}, "options": {"cas": random.randint(0, 5)}}),
    lambda random, name: (
        "PATCH",
        f"data/{name}",
        {"data": {random.choice("xy"): random.choice([None, 2, {"n": None}])}},
    ),
    lambda _, name: ("DELETE", f"data/{name}", None),
    lambda random, name: ("POST", f"delete/{name}", _versions(random)),
    lambda random, name: ("POST", f"undelete/{name}", _versions(random)),
    lambda random, name: ("PUT", f"destroy/{name}", _versions(random)),
    lambda random, name: ("POST", f"metadata/{name}", _metadata(random)),
    lambda random, name: ("PATCH", f"metadata/{name}", _changed_metadata(random)),
    lambda random, name: ("DELETE" if random.random() < 0.2 else "GET", f"metadata/{name}", None),
    lambda _, name: ("GET", f"data/{name}", None),
    lambda random, name: ("GET", f"data/{name}?version={random.randint(0, 8)}", None),
    lambda random, name: ("GET", f"subkeys/{name}?depth={random.randint(0, 2)}", None),
    lambda random, _: ("LIST", f"metadata/{random.choice(['', 'd', 'd/', 'zz'])}", None),
    lambda *_: ("LIST", "detailed-metadata/", None),
    lambda random, _: ("POST", "config", _settings(random)),
)


def _ask(side: Cluster, method: str, path: str, body: Any = None) -> HttpResponse:
    headers = MERGE_PATCH if method == "PATCH" else {}
    return exchange(side.nodes[0].connection(), method, f"secret/{path}", body, side.token, **headers)


def compare(theirs: Cluster, ours: Cluster, random: Random, operations: int) -> bool:
    """Play operations until one is answered differently; return whether none was."""
    for number in range(operations):
        method, path, body = random.choice(_OPERATIONS)(random, random.choice(_NAMES))
        responses = [_ask(side, method, path, body) for side in (theirs, ours)]
        there, here = ({"status": each.status, "body": _MASKS.neutral(each.json())} for each in responses)
        found = list(differences(there, here))
        if found:
            sys.stdout.write(f"operation {number}: {method} {path} {json.dumps(body)}\n")
            sys.stdout.writelines(f"  {where}\n  - {expected}\n  + {got}\n" for where, expected, got in found)
            return False
    sys.stdout.write(f"{operations} operations, all answered alike\n")
    return True


def main() -> int:
    """Start both, and compare; 1 if something was answered differently."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--operations", type=int, default=3000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    bao = Path(sysconfig.get_path("scripts")) / "bao"
    with (
        tempfile.TemporaryDirectory(prefix="versions-") as directory,
        started(Path(directory), ["theirs"], program=[bao]) as theirs,
        started(Path(directory), ["ours"]) as ours,
    ):
        wait_until(lambda: _ask(theirs, "GET", "config").status == 200, "the mount is ready")
        is_same = compare(theirs, ours, Random(arguments.seed), arguments.operations)
    return 0 if is_same else 1


if __name__ == "__main__":
    sys.exit(main())
