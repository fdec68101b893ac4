"""Random changes of identities, played on the real server and on ours: both must answer the same to each.

    python -m tests.compat.identities --operations 5000 --seed 1

One server of each runs on a loopback port, and keeps nothing. Under a few names, entities, aliases and groups are made,
changed, merged, disabled and removed; users log in by userpass and AppRole all the while, and their tokens are looked up,
renewed and asked what they may do. So it shows at once whom a token stands for after each change, and with which policies.

Ids and tokens differ between the two, so each gets a name when a response first tells it, and names are compared. The first
difference ends the run, for all that follows would differ too.
"""

import argparse
import json
import re
import sys
from collections.abc import Callable, Iterator, Sequence
from http import HTTPStatus
from random import Random
from typing import Any, Final, NamedTuple

from tests.compat.masks import Masks, differences
from tests.compat.policies import ROOT_TOKEN, Server, started_server

CONCLAVE: Final = (sys.executable, "-m", "conclave")

_USERS: Final = ("ann", "bob", "cid")
_USER_MOUNTS: Final = ("up", "staff")
_ROLES: Final = ("r1", "r2")
_ALIASES: Final = (*_USERS, "dan", "Ann")
_NAMES: Final = ("n1", "n2", "n3", "N1")
_TEAMS: Final = ("red", "blue")
_PASSWORD: Final = "correct horse"
_RULES: Final = {
    "p1": 'path "kv/p1" { capabilities = ["read"] }',
    "p2": 'path "kv/p2" { capabilities = ["read"] }\npath "kv/p1" { capabilities = ["list"] }',
    "own": 'path "kv/{{identity.entity.name}}" { capabilities = ["read"] }\n'
    'path "kv/{{identity.entity.metadata.team}}" { capabilities = ["update"] }',
    "grouped": 'path "kv/{{identity.groups.names.n1.metadata.team}}" { capabilities = ["delete"] }',
}
_PATHS: Final = ["kv/p1", "kv/p2", *(f"kv/{name}" for name in (*_NAMES, *_TEAMS))]

_ID: Final = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}|auth_[a-z]+_[0-9a-f]{8}")
_TOLD: Final = re.compile(rf"{_ID.pattern}|(hv)?s\.[0-9A-Za-z]{{24,}}")
_MADE_UP: Final = re.compile(r"\b(entity|group)_[0-9a-f]{8}(\.root)?\b")
_MASKS: Final = Masks({})
_REJECTED: Final = {500: 400}
"""What the client got wrong is 400 here, where the other server now and then answers with an error of its own."""
_REJECTIONS: Final = {
    "have alias(es)? .*same mount": "aliases of both at one mount",
    "[Aa]lias (cannot be updated|already exists|with combination)": "an alias that cannot be",
    "member group ID|invalid entity ID": "somebody who cannot be a member",
}
"""Rejections of which there may be several reasons, or a form of our own: which words mean what."""
_NOT_COMPARED: Final = {
    "custom_metadata": "there, a change of an alias by its name that is rejected has changed it all the same",
    "external_id": "only Vault has it",
    "issuer": "only Vault has it",
    "modify_index": "counts how often a group was written, not how often it changed",
    "num_parent_groups": "groups that are gone are counted there",
    "parent_group_ids": "groups that are gone are named there",
}
"""Fields of responses, and why they differ."""
_LATEST: Final = 8
"""How many of the latest things of a kind are used: most of the older ones are gone."""


class Ask(NamedTuple):
    """One request; names of ids and tokens stand in braces."""

    method: str
    path: str
    body: Any = None
    token: str = ROOT_TOKEN


class Pair:
    """Both servers, and what the ids and tokens are called that they have told."""

    def __init__(self, theirs: Server, ours: Server) -> None:
        self.servers = (theirs, ours)
        self.names: tuple[dict[str, str], dict[str, str]] = ({}, {})  # of each side: value -> name
        self.values: dict[str, tuple[str, str]] = {}
        self.kinds: dict[str, list[str]] = {}

    def ask(self, ask: Ask) -> list[tuple[str, Any, Any]]:
        """Send a request to both, and return where their responses differ."""
        responses = [
            server.ask(
                ask.method,
                self._filled(ask.path, side),
                None if ask.body is None else json.loads(self._filled(json.dumps(ask.body), side)),
                self._filled(ask.token, side),
            )
            for side, server in enumerate(self.servers)
        ]
        for kind, there, here in _twins(responses[0][1], responses[1][1], _kind_at(ask.path)):
            self._learn(kind, there, here)
        told: list[dict[str, Any]] = [
            {"status": _REJECTED.get(status, status), "body": self._neutral(_shown(ask, body), side)}
            for side, (status, body) in enumerate(responses)
        ]
        if told[0]["status"] == HTTPStatus.NO_CONTENT and ask.method == "POST" and "alias" in ask.path:
            return []  # a change of an alias is answered with its id here, where the other server says nothing
        return list(differences(told[0], told[1]))

    def _learn(self, kind: str, there: str, here: str) -> None:
        if there not in self.names[0] and here not in self.names[1]:
            name = f"{{{kind}{len(self.values)}}}"
            self.values[name] = (there, here)
            self.names[0][there] = self.names[1][here] = name
            self.kinds.setdefault(kind, []).append(name)

    def _filled(self, text: str, side: int) -> str:
        return re.sub(r"\{[a-z_]+\d+\}", lambda name: self.values[name.group()][side], text)

    def _neutral(self, value: Any, side: int) -> Any:
        """Return a response with names for ids, and with lists in an order that does not depend on ids."""
        if value in ([], {}):
            return None  # an empty list is always shown as one here, and now and then as null there
        if isinstance(value, dict):
            shown = value
            if "mount_accessor" in value and "name" in value:
                # An alias tells what its last login said, as in Vault. There it does not, and its name takes over the case of
                # another that was rejected.
                shown = value | {"metadata": None, "name": value["name"].lower()}
            return {
                self._neutral(key, side): self._neutral(each, side)
                for key, each in shown.items()
                if key not in _NOT_COMPARED
            }
        if isinstance(value, list):
            return sorted((self._neutral(each, side) for each in value), key=json.dumps)
        if not isinstance(value, str):
            return value
        named = _ID.sub(lambda found: self.names[side].get(found.group(), "<unknown>"), value)
        return _MASKS.neutral(_MADE_UP.sub(r"<\1>", named.strip()))


def _twins(there: Any, here: Any, kind: str, name: str = "") -> Iterator[tuple[str, str, str]]:
    """Yield ids and tokens that stand at the same place in two responses, with what they are; `kind` has the field `id`."""
    if isinstance(there, dict) and isinstance(here, dict):
        for key in sorted(there.keys() & here.keys()):
            yield from _twins(there[key], here[key], kind, key)
    elif isinstance(there, list) and isinstance(here, list) and len(there) == len(here) and name == "aliases":
        by_mount = (sorted(side, key=lambda alias: str(alias["mount_path"])) for side in (there, here))
        for one, other in zip(*by_mount, strict=True):
            yield from _twins(one, other, "alias")
    elif name in _KINDS and all(isinstance(each, str) and _TOLD.fullmatch(each) for each in (there, here)):
        yield _KINDS[name] or kind, there, here


_KINDS: Final = {
    "id": "",
    "canonical_id": "entity",
    "entity_id": "entity",
    "client_token": "token",
    "accessor": "mount",
}
"""Fields that tell an id, and whose; that of `id` depends on the path."""


def _kind_at(path: str) -> str:
    return "alias" if "alias" in path else "group" if "group" in path else "entity"


def _shown(ask: Ask, body: Any) -> Any:
    """Return what of a response is compared: of a token, whom it stands for and its policies."""
    if not isinstance(body, dict):
        return body
    block = body.get("auth") or (body.get("data") if ask.path.startswith("auth/token/") else None)
    if isinstance(block, dict) and "entity_id" in block:  # what several groups give is named several times there
        policies = ("policies", "token_policies", "identity_policies")
        return {"entity_id": block["entity_id"]} | {key: sorted(set(block.get(key) or ())) for key in policies}
    rejection = str(body.get("errors"))
    if "invalid token" in rejection:  # Vault's words for a dead token
        body = {"errors": ["permission denied"]}
    own = re.compile("disabling it blocks no login|belongs to another entity, which")  # Only Conclave warns of these.
    body = body | {"warnings": [each for each in body.get("warnings") or () if not own.search(each)] or None}
    return next(
        (meaning for words, meaning in _REJECTIONS.items() if re.search(words, rejection)),
        {key: body.get(key) for key in ("data", "errors", "warnings")},
    )


# -- what is asked --


class Draw:
    """Random requests about what is known."""

    def __init__(self, random: Random, kinds: dict[str, list[str]]) -> None:
        self.random = random
        self._kinds = kinds
        self.choice: Callable[..., Any] = random.choice

    def one_of(self, asks: Sequence[Ask]) -> Ask:
        """Return one of these."""
        return self.random.choice(asks)

    def known(self, kind: str) -> str:
        """Return one of the latest things of a kind."""
        return str(self.choice(self._kinds.get(kind, ["none"])[-_LATEST:]))

    def some(self, kind: str, most: int) -> list[str]:
        """Return some things of a kind, `most` at most."""
        return sorted({self.known(kind) for _ in range(self.random.randint(0, most))})

    def fields(self, **makers: Callable[[], Any]) -> dict[str, Any]:
        """Return some of these fields."""
        return {name: make() for name, make in makers.items() if self.random.random() < 0.5}

    def traits(self) -> dict[str, Any]:
        """Return fields that entities and groups have alike."""
        return self.fields(
            policies=lambda: self.random.sample(sorted(_RULES), self.random.randint(0, 2)),
            metadata=lambda: self.choice(({"team": "red"}, {"team": "blue"}, {"k": "v"})),
        )

    def entity(self) -> Ask:
        """Make or change an entity."""
        body = self.traits() | self.fields(disabled=lambda: self.random.random() < 0.3)
        return self._write("entity", body)

    def group(self) -> Ask:
        """Make or change a group."""
        body = self.traits() | self.fields(
            member_entity_ids=lambda: self.some("entity", 3), member_group_ids=lambda: self.some("group", 2)
        )
        return self._write("group", body)

    def _write(self, kind: str, body: dict[str, Any]) -> Ask:
        name = self.choice(_NAMES)
        match self.random.randrange(4):
            case 0:
                return Ask("POST", f"identity/{kind}", body | {"name": name})
            case 1:
                return Ask("POST", f"identity/{kind}/name/{name}", body)
            case 2:
                return Ask("POST", f"identity/{kind}/id/{self.known(kind)}", body | self.fields(name=lambda: name))
            case _:
                return Ask("POST", f"identity/{kind}", body | {"id": self.known(kind)})

    def new_alias(self) -> Ask:
        """Make an alias, or change the one of that name."""
        body = {"name": self.choice(_ALIASES), "mount_accessor": self.known("mount")}
        return Ask("POST", "identity/entity-alias", body | self.fields(canonical_id=lambda: self.known("entity")))

    def changed_alias(self) -> Ask:
        """Rename an alias, or move it to another mount or entity."""
        body = self.fields(
            name=lambda: self.choice(_ALIASES),
            canonical_id=lambda: self.known("entity"),
            custom_metadata=lambda: {"c": self.choice(_TEAMS)},
        )
        body |= {"mount_accessor": self.known("mount")} if self.random.random() < 0.2 else {}
        return Ask("POST", f"identity/entity-alias/id/{self.known('alias')}", body)

    def merge(self) -> Ask:
        """Merge an entity into another; two at a time may get two aliases at one mount there."""
        body = {"from_entity_ids": self.some("entity", 1), "to_entity_id": self.known("entity")}
        return Ask("POST", "identity/entity/merge", body)

    def removal(self) -> Ask:
        """Remove something."""
        kind = self.choice(("entity", "group", "entity-alias"))
        if kind != "entity-alias" and self.random.random() < 0.5:
            return Ask("DELETE", f"identity/{kind}/name/{self.choice(_NAMES)}")
        return Ask("DELETE", f"identity/{kind}/id/{self.known(kind.removeprefix('entity-'))}")

    def login(self) -> Ask:
        """Log somebody in."""
        if self.random.random() < 0.2:
            role = self.choice(_ROLES)
            return Ask("POST", "auth/ar/login", {"role_id": role, "secret_id": f"secret of {role}"})
        return Ask("POST", f"auth/{self.choice(_USER_MOUNTS)}/login/{self.choice(_USERS)}", {"password": _PASSWORD})

    def use(self) -> Ask:
        """Use a token."""
        token = self.known("token")
        return self.one_of(
            (
                Ask("GET", "auth/token/lookup-self", token=token),
                Ask("POST", "auth/token/renew-self", {}, token),
                Ask("POST", "sys/capabilities-self", {"paths": _PATHS}, token),
                Ask("POST", "sys/capabilities", {"paths": _PATHS, "token": token}),
                Ask("GET", f"identity/entity/id/{self.known('entity')}", token=token),
            )
        )

    def look(self) -> Ask:
        """Read something."""
        kind = self.choice(("entity", "group"))
        accessor = self.known("mount")
        return self.one_of(
            (
                Ask("GET", f"identity/{kind}/id/{self.known(kind)}"),
                Ask("GET", f"identity/{kind}/name/{self.choice(_NAMES)}"),
                Ask("GET", f"identity/entity-alias/id/{self.known('alias')}"),
                Ask("LIST", f"identity/{kind}/{self.choice(('id', 'name'))}"),
                Ask("LIST", "identity/entity-alias/id"),
                Ask("POST", f"identity/lookup/{kind}", {"id": self.known(kind)}),
                Ask("POST", "identity/lookup/entity", {"alias_id": self.known("alias")}),
                Ask(
                    "POST",
                    "identity/lookup/entity",
                    {"alias_name": self.choice(_ALIASES), "alias_mount_accessor": accessor},
                ),
            )
        )

    def next(self) -> Ask:
        """Return the next request."""
        kinds = (
            self.entity,
            self.group,
            self.new_alias,
            self.changed_alias,
            self.merge,
            self.removal,
            self.login,
            self.use,
            self.look,
        )
        ask: Ask = self.random.choices(kinds, (2, 2, 1, 2, 1, 1, 4, 6, 3))[0]()
        return ask


def prepared(pair: Pair) -> Pair:
    """Set mounts, users, roles and policies up on both sides."""
    for mount in _USER_MOUNTS:
        pair.ask(Ask("POST", f"sys/auth/{mount}", {"type": "userpass"}))
        for user in _USERS:
            pair.ask(Ask("POST", f"auth/{mount}/users/{user}", {"password": _PASSWORD, "token_policies": ["p1"]}))
    pair.ask(Ask("POST", "sys/auth/ar", {"type": "approle", "options": {"names_ignore_case": "true"}}))
    for role in _ROLES:
        pair.ask(Ask("POST", f"auth/ar/role/{role}", {"role_id": role}))
        pair.ask(Ask("POST", f"auth/ar/role/{role}/custom-secret-id", {"secret_id": f"secret of {role}"}))
    for name, text in _RULES.items():
        pair.ask(Ask("PUT", f"sys/policies/acl/{name}", {"policy": text}))
    for mount in (*_USER_MOUNTS, "ar"):
        pair.ask(Ask("GET", f"sys/auth/{mount}"))
    return pair


def first_difference(pair: Pair, random: Random, operations: int) -> str:
    """Play requests until one is answered differently; return that one with both answers, or nothing."""
    draw = Draw(random, pair.kinds)
    for number in range(operations):
        ask = draw.next()
        found = pair.ask(ask)
        if not found and ask.path.startswith("auth/"):
            latest = next(reversed(pair.kinds.get("entity", ["none"])))
            found = pair.ask(Ask("GET", f"identity/entity/id/{latest}"))  # tells the id of a new entity's alias
        if found:
            places = "".join(f"\n  {where}\n  - {expected}\n  + {got}" for where, expected, got in found)
            return f"operation {number}: {ask.method} {ask.path} {json.dumps(ask.body)} {ask.token}{places}"
    return ""


def main() -> int:
    """Start both, and compare; 1 if something was answered differently."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--operations", type=int, default=5000)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--port", type=int, default=21340, help="the first of four loopback ports")
    arguments = parser.parse_args()
    with started_server(arguments.port) as theirs, started_server(arguments.port + 2, CONCLAVE) as ours:
        found = first_difference(prepared(Pair(theirs, ours)), Random(arguments.seed), arguments.operations)
    sys.stdout.write(f"{found or f'{arguments.operations} operations, all answered alike'}\n")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
