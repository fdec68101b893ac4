"""People act at random, each time with another tool, and the diary notes what they experienced."""

import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path

import requests

from tests.e2e.diary.company import FOLDERS, KV_RIGHTS
from tests.e2e.diary.diary import DENIED, EFFECTS, NOT_FOUND, OK, OPENS_PAGES, PASSWORD, Fact, Secret
from tests.e2e.diary.tools import NOT_OFFERED, Commands, Hvac, Pages, Unsuccessful
from tests.support import ui

BAO = str(Path(sys.executable).with_name("bao"))
_ALL = ("conclave", "conclave", "client", "hvac", "hvac", "pages", "pages")
_WEIGHTS = {"read": 8, "browse": 1, "put": 3, "edit": 3, "patch": 3, "rollback": 3, "move": 1}
_WEIGHTS |= {"delete": 1, "change_version": 4, "remove": 1, "write_record": 9, "create_token": 1}
_RECENT = 4
"""People pick among so many versions, which kv has not pruned."""


def work(company, steps, client):
    """Let people take this many steps."""
    with ExitStack() as stack:
        office = Office(company, client, stack)
        for _ in range(steps):
            (action,) = company.chance.choices(list(_WEIGHTS), list(_WEIGHTS.values()))
            getattr(office, action)(company.chance.choice(company.people))


class Office:
    def __init__(self, company, client, stack):
        self._company, self._chance, self._client, self._stack = company, company.chance, client, stack
        self._session = stack.enter_context(requests.Session())
        self._session.trust_env, self._session.verify = False, str(company.cluster.nodes[0].tls.file)
        self._browsers = {}

    def read(self, person):
        secret = self._secret(person)
        number = self._version(secret, "live") if secret.mount.is_versioned and self._chance.random() < 0.3 else 0
        self._read(person, secret, number)

    def _read(self, person, secret, number=0):
        with self._attempt(person, f"reads version {number} of", secret, "read") as (tool, _):
            data = tool.get(secret, number)
            assert data == secret.versions[number - 1].data
            person.see(secret, data)
            return data
        return None

    def browse(self, person):
        folder = self._chance.choice(self._company.folders)
        with self._attempt(person, "lists", folder, "list", without="pages") as (tool, _):
            tool.list(folder)

    def put(self, person):
        secret = self._secret(person)
        self._put(person, secret, self._company.new_values(secret))

    def _put(self, person, secret, data):
        with self._attempt(person, "writes", secret, "update", without="pages") as (tool, entry):
            entry.names_only_mount = isinstance(tool, Commands) and person.is_stranger_to(secret.mount)
            tool.put(secret, data)
            secret.store(data)
            person.see(secret, data)

    def edit(self, person):
        """Replace the passwords, but change only the host of a URL."""
        secret = self._secret(person)
        if data := self._read(person, secret):
            url = {"url": self._company.url(PASSWORD.search(data["url"])[0])} if "url" in data else {}
            self._put(person, secret, self._company.new_values(secret) | url)

    def patch(self, person):
        secret = self._secret(person, lambda each: each.is_live)
        change = {self._chance.choice(["password", "token"]): self._company.password()}
        without = "hvac" if secret.mount.is_versioned else "hvac conclave client"
        with self._attempt(person, "patches", secret, "update", without=without, has_steps=True) as (tool, _):
            tool.patch(secret, change)
            secret.store(secret.versions[-1].data | change)
            person.see(secret, change)
            person.perhaps_see(secret, secret.last_data)

    def rollback(self, person):
        secret = self._secret(person, lambda each: each.mount.is_versioned and each.is_live)
        data = secret.versions[(number := self._version(secret, "live")) - 1].data
        text = f"restores version {number} of"
        with self._attempt(person, text, secret, "update", without="hvac", has_steps=True) as (tool, entry):
            person.perhaps_see(secret, data)
            tool.rollback(secret, number)
            secret.store(data)
            entry.facts.append(Fact(secret, "read", OK))
            if isinstance(tool, Commands):
                person.see(secret, data)

    def delete(self, person):
        secret = self._secret(person, lambda each: each.is_live)
        with self._attempt(person, "deletes", secret, "delete") as (tool, _):
            tool.delete(secret)
            secret.versions[-1].state, secret.was_deleted = "deleted", True
            if not secret.mount.is_versioned:
                secret.remove()

    def change_version(self, person):
        secret = self._secret(person, lambda each: each.mount.is_versioned and self._version(each, "live", "deleted"))
        version = secret.versions[(number := self._version(secret, "live", "deleted")) - 1]
        verb = self._chance.choice(["delete", "delete", "destroy"] if version.state == "live" else ["undelete"])
        effect = "update" if verb == "undelete" else "delete"
        with self._attempt(person, f"{verb}s version {number} of", secret, effect) as (tool, _):
            tool.change_version(secret, verb, number)
            version.state = {"delete": "deleted", "destroy": "destroyed", "undelete": "live"}[verb]
            secret.was_deleted = True

    def remove(self, person):
        secret = self._secret(person, lambda each: each.mount.is_versioned and each.versions)
        with self._attempt(person, "deletes the metadata of", secret, "delete") as (tool, _):
            tool.remove(secret)
            secret.remove()

    def move(self, person):
        """A move that stops halfway is left out: the person has all rights at both places, or none at the source."""
        secret = self._secret(person, lambda each: each.is_live)
        name = f"{self._chance.choice(FOLDERS)}/new{len(self._company.diary)}/{secret.name.rpartition('/')[2]}"
        target = Secret(secret.mount, name, origin=secret)
        rights = [person.rights.get((each.mount, each.folder), set()) for each in (secret, target)]
        if rights[0] and rights != [set(KV_RIGHTS)] * 2:
            person = next(each for each in self._company.people if each.names == ["bob"])
        is_whole = len(secret.versions) <= _RECENT and all(each.state == "live" for each in secret.versions)
        text, others = f"moves to {name}", "client hvac pages"
        with self._attempt(person, text, secret, "delete", without=others, has_steps=True) as (tool, entry):
            entry.possible += [Fact(target, each, it) for each in EFFECTS for it in (NOT_FOUND, DENIED)]
            tool.move(secret, target, *["-current-only"] * (not is_whole))
            entry.facts += [Fact(secret, "read", OK), Fact(target, "update", OK)]
            entry.possible += [Fact(secret, "update", OK), Fact(target, "read", OK)]
            for version in secret.versions if is_whole else secret.versions[-1:]:
                target.store(version.data)
                person.see(secret, version.data)
                person.see(target, version.data)
            secret.remove()
            secret.moved_to.append(target)
            self._company.secrets.append(target)

    def write_record(self, person):
        record = self._chance.choice(self._company.records)
        route, body = self._chance.choice(record.writes)
        without = "" if route.startswith("sys/policies/") else "pages"
        path = route
        if record.kind != "role" and self._chance.random() < 0.3:
            path = route.replace(record.name, record.name.title())
            body = body | ({"name": record.name.title()} if "name" in body else {})
        with self._attempt(person, f"writes {path} for", record, "update", without=without, route=route) as (tool, _):
            data = tool.write(path, body)
            if record.kind == "role":
                person.serials.add(data["serial_number"])

    def create_token(self, person):
        with self._company.entry(person, "creates a child token"):
            token = self._chance.choice(person.tokens)
            status, response = self._company.node().request("POST", "auth/token/create", {"ttl": "1h"}, token)
        assert status == 200, response
        person.tokens.append(response["auth"]["client_token"])

    def _secret(self, person, is_fit=lambda _: True):
        """Prefer the person's own folders. If no secret fits, the administrator writes one again."""
        while not (fit := list(filter(is_fit, self._company.secrets))):
            self._company.replace_values(self._company.secrets[0])
        return self._chance.choices(fit, [3 if person.rights.get((it.mount, it.folder)) else 1 for it in fit])[0]

    def _version(self, secret, *states):
        numbers = [number for number, each in enumerate(secret.versions, 1) if each.state in states]
        return self._chance.choice([each for each in numbers if each > len(secret.versions) - _RECENT] or [0])

    @contextmanager
    def _attempt(self, person, text, target, effect, *, without="", has_steps=False, route=""):
        """Yield a tool and the entry, and note the outcome. A tool with several steps may read, and try other routes."""
        name = self._chance.choice([each for each in _ALL if each not in without.split()])
        tool, is_kv = self._tool(name, person), isinstance(target, Secret)
        with self._company.entry(person, f"({name}) {text} {target}") as entry:
            if has_steps or (name == "pages" and effect != "read"):
                entry.possible += [Fact(target, "read", each) for each in (OK, NOT_FOUND, DENIED)]
                entry.possible.append(Fact(target, effect, DENIED))
                if is_kv and target.is_live and "read" in person.rights.get((target.mount, target.folder), ()):
                    person.perhaps_see(target, target.last_data)
            entry.stops_at_mount = is_kv and name != "hvac" and person.is_stranger_to(target.mount)
            if entry.stops_at_mount:
                entry.possible += [Fact(target, each, DENIED) for each in EFFECTS]
            try:
                yield tool, entry
                entry.facts.append(Fact(target, effect, OK, route))
            except Unsuccessful as error:
                outcome = DENIED if entry.stops_at_mount else error.args[0]  # The pages say "not found".
                entry.text += f": {outcome}"
                if outcome != NOT_OFFERED:
                    entry.facts.append(Fact(target, "" if has_steps else effect, outcome, route))

    def _tool(self, name, person):
        node, token = self._company.node(), self._chance.choice(person.tokens)
        if name == "hvac":
            return Hvac(node, token, self._session)
        if name != "pages":
            return Commands(node, token, self._client if name == "client" else None)
        if token not in self._browsers:
            self._browsers[token] = self._stack.enter_context(ui.Person(node.address))
            with self._company.entry(person, OPENS_PAGES):
                self._browsers[token].sign_in(token)
        return Pages(self._browsers[token])
