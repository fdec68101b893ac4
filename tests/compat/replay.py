"""The same requests to Vault, to OpenBao and to Conclave: every difference is listed with its reason, or fails.

    make suite NAME=replay

Three clusters of three nodes are started beside each other and play `requests.txt` step by step. Status, headers that
clients read, and bodies are compared after ids, times, tokens and addresses have been made neutral (masks.py). Where the two
peers differ, Conclave may follow either, but it accepts what either accepts and returns the fields of both. The list of what
may differ beyond that is `differences.md`. A row that matches nothing fails too, so that the list stays true, unless its
reason begins with "Sometimes:".
"""

import argparse
import base64
import json
import re
import sys
import sysconfig
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final

from msgspec import Struct

from tests.compat.masks import ABSENT, Masks, differences
from tests.support.harness import DEFAULT_WORKERS, Cluster, HttpResponse, Node, conclave, wait_until
from tests.support.harness.clients import exchange

HERE: Final = Path(__file__).parent
LISTED: Final = HERE / "differences.md"
CONFIG: Final = 'ui = false\nenable_unauthenticated_access = ["rekey", "generate-root"]'
LISTENER: Final = "disable_unauthed_rekey_endpoints = false\ndisable_unauthed_generate_root_endpoints = false"
HEADERS: Final = (
    "content-type",
    "cache-control",
    "strict-transport-security",
    "location",
    "retry-after",
    "content-length",
)
"""`content-length` only of responses without a body."""
LACKING: Final = frozenset({("Vault", "namespaces"), ("Vault", "seal")})
"""Peers, and the sections whose subject they lack. Vault does not seal a standby."""

_STEP = re.compile(r"(?P<method>[A-Z]+) (?P<node>[abcl]) (?P<path>\S+)(?: @(?P<token>\S+))?(?P<rest>.*)")
_HEADER = re.compile(r"-H '([^:]+): ?([^']*)'")
_PLACE = re.compile(r"\{([a-z][a-z0-9_]*)\}")
_ROW = re.compile(r"\| `(?P<request>[^`]+)` \| `(?P<where>[^`]+)` \| (?P<reason>.+) \|")


class Step(Struct, frozen=True):
    """One request, or one wait (its `method` is then "wait", and its `path` says for what)."""

    section: str
    method: str
    node: str
    path: str
    token: str = "root"
    headers: tuple[tuple[str, str], ...] = ()
    body: str | None = None
    saves: tuple[tuple[str, str], ...] = ()

    @property
    def name(self) -> str:
        """How differences.md names it."""
        return f"{self.method} {self.path}"


class Listed(Struct):
    """A difference that is meant, or that is theirs."""

    request: str
    where: str
    reason: str
    is_used: bool = False

    @property
    def is_sure(self) -> bool:
        """Whether it shows in every run."""
        return not self.reason.startswith("Sometimes:")


def parse_steps(text: str) -> Iterator[Step]:
    """Yield the steps of a file; its first lines explain the notation.

    Raises:
        ValueError: a line is none of what the notation knows.
    """
    section, step = "", None
    for line in text.splitlines():
        if line.startswith("  save "):
            assert step is not None, line
            _, name, where = line.split()
            step = Step(**{**_fields(step), "saves": (*step.saves, (name, where))})
            continue
        if step is not None:
            yield step
            step = None
        if line.startswith("== "):
            section = line[3:]
        elif line.startswith("wait "):
            _, what, node, *path = line.split()
            step = Step(section, "wait", node, " ".join([what, *path]))
        elif line and not line.startswith("#"):
            step = _parse_request(section, line)
    if step is not None:
        yield step


def _fields(step: Step) -> dict[str, Any]:
    return {name: getattr(step, name) for name in step.__struct_fields__}


def _parse_request(section: str, line: str) -> Step:
    head, has_body, body = line.partition(" -d")
    found = _STEP.fullmatch(head)
    if found is None:
        raise ValueError(f"not a request: {line}")
    return Step(
        section,
        found["method"],
        found["node"],
        found["path"],
        token=found["token"] or "root",
        headers=tuple(_HEADER.findall(found["rest"])),
        body=body.removeprefix(" ") if has_body else None,
    )


def parse_listed(document: str) -> list[Listed]:
    """Return the rows of the table of differences."""
    return [
        Listed(row["request"], row["where"], row["reason"]) for row in map(_ROW.fullmatch, document.splitlines()) if row
    ]


class Player:
    """Plays steps on one cluster, and remembers what they saved."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._nodes = dict(zip("abc", cluster.nodes, strict=True))
        self._known: dict[str, str] = {"leader": cluster.nodes[0].address, "none": "", "root": ""}
        self.masks = Masks(_addresses(self._nodes))

    def play(self, step: Step) -> HttpResponse | None:
        """Return the response; None for a wait."""
        if step.method == "wait":
            wait_until(lambda: self._holds(step), f"{step.node}: {step.path}", poll_seconds=0.05)
            return None
        headers = {name: self._fill(value) for name, value in step.headers}
        token = self._known.get(step.token) if step.token in self._known else self._fill(step.token)
        if token:
            headers["X-Vault-Token"] = token
        node = self._cluster.leader() if step.node == "l" else self._nodes[step.node]
        body = None if step.body is None else self._fill(step.body).encode()
        response = exchange(node.connection(), step.method, self._fill(step.path), body, **headers)
        for name, where in step.saves:
            self._known[name] = self._value(response, where)
        if "cluster_id" in (known := response.json() or {}):
            far = json.dumps({"cluster": known["cluster_id"], "value": "9999999"}, separators=(",", ":"))
            self._known["far_index"] = base64.b64encode(far.encode()).decode()
        return response

    def _holds(self, step: Step) -> bool:
        self._cluster.token = self._known["root"]
        match step.path.split():
            case ["leader"]:
                return any(node.health() == 200 for node in self._cluster.nodes)
            case ["voters"]:
                return self._cluster.voters() == len(self._nodes)
            case ["answer", path]:
                return self._nodes[step.node].request("GET", path, token=self._cluster.token)[0] == 200
            case _:
                return self._nodes[step.node].health() == {"active": 200, "standby": 429}[step.path]

    def _fill(self, text: str) -> str:
        return _PLACE.sub(lambda place: self._known[place[1]], text)

    def _value(self, response: HttpResponse, where: str) -> str:
        """Return what stands at a place of a response; an empty text if there is nothing, so that the steps go on."""
        value = response.json()
        for part in where.split("."):
            if isinstance(value, list) and len(value) > int(part):
                value = value[int(part)]
            elif isinstance(value, dict):
                value = value.get(part)
            else:
                return ""
        return str(value or "")


def _addresses(nodes: dict[str, Node]) -> dict[str, str]:
    named = {}
    for name, node in nodes.items():
        named[f"127.0.0.1:{node.api_port}"] = f"<api {name}>"
        named[f"127.0.0.1:{node.cluster_port}"] = f"<cluster {name}>"
    return named


def view(response: HttpResponse, masks: Masks) -> dict[str, Any]:
    """Return what is compared of a response."""
    headers = {name: response.headers.get(name) for name in HEADERS if name != "content-length" or not response.body}
    body = response.json()
    return {
        "status": response.status,
        "headers": masks.neutral(headers),
        "body": masks.neutral(body if body is not None else response.body.decode(errors="replace")),
    }


def deviations(peers: Mapping[str, dict[str, Any]], ours: dict[str, Any]) -> Iterator[tuple[str, str, Any, Any]]:
    """Yield peer, place, its value and ours for each difference that no other peer explains; the arguments are views."""
    judges = [name for name, theirs in peers.items() if theirs["status"] < 400 <= ours["status"]] or list(peers)
    alike = [name for name in judges if peers[name]["status"] == ours["status"]] or judges
    found = {name: list(differences(peers[name], ours)) for name in alike}
    for name, each in found.items():
        for where, expected, got in each:
            is_shared = all(any(_overlap(where, other[0]) for other in others) for others in found.values())
            if is_shared or (got == ABSENT and not where.rpartition(".")[2].isdecimal()):
                yield name, where, expected, got


def _overlap(one: str, other: str) -> bool:
    """Tell whether one place is within the other."""
    return f"{one}.".startswith(f"{other}.") or f"{other}.".startswith(f"{one}.")


def replay(
    peers: Mapping[str, Player], ours: Player, listed: list[Listed], *, shows_all: bool, shows_steps: bool
) -> int:
    """Play every step on all; print what differs without being listed, and return how often that was."""
    found = played = 0
    for step in parse_steps((HERE / "requests.txt").read_text(encoding="utf-8")):
        asked = {name: peer for name, peer in peers.items() if (name, step.section) not in LACKING}
        there = {name: view(response, peer.masks) for name, peer in asked.items() if (response := peer.play(step))}
        here = ours.play(step)
        if here is None:
            continue
        played += 1
        if shows_steps:
            statuses = " ".join(str(each["status"]) for each in there.values())
            sys.stdout.write(f"{statuses} {here.status} {step.node} {step.name}\n")
        for name, where, expected, got in deviations(there, view(here, ours.masks)):
            rows = [each for each in listed if fnmatchcase(step.name, each.request) and fnmatchcase(where, each.where)]
            for row in rows[:1]:
                row.is_used = True
            if not rows or shows_all:
                found += not rows
                sys.stdout.write(
                    f"[{step.section}] {step.name} {step.body or ''}\n  {where}\n  - {name}: {expected}\n  + {got}\n"
                )
    for row in listed:
        if row.is_sure and not row.is_used:
            found += 1
            sys.stdout.write(f"differences.md lists a difference that does not exist: {row.request} {row.where}\n")
    sys.stdout.write(f"{played} requests, {found} differences that are not listed\n")
    return found


@contextmanager
def _player(*program: str | Path) -> Iterator[Player]:
    with (
        tempfile.TemporaryDirectory(prefix="replay-") as directory,
        Cluster(Path(directory), ("a1", "b1", "c1"), program=program, workers=DEFAULT_WORKERS) as cluster,
    ):
        cluster.configure(more_config=CONFIG, more_listener=LISTENER, working_directory=cluster.directory)
        cluster.start_nodes()
        yield Player(cluster)


def main() -> int:
    """Start the clusters, and compare; 1 if something differs that is not listed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--vault", default="vault", help="the path of Vault's program")
    parser.add_argument("--all", action="store_true", help="show listed differences too")
    parser.add_argument("--steps", action="store_true", help="show each request with both statuses")
    arguments = parser.parse_args()
    bao = Path(sysconfig.get_path("scripts")) / "bao"
    listed = parse_listed(LISTED.read_text(encoding="utf-8"))
    with _player(bao) as openbao, _player(arguments.vault) as vault, _player(*conclave()) as ours:
        peers = {"Vault": vault, "OpenBao": openbao}
        found = replay(peers, ours, listed, shows_all=arguments.all, shows_steps=arguments.steps)
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
