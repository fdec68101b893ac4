"""Random grants and removals among hand-written policies. After each, everybody sends real requests."""

import os
import re
from collections import Counter
from random import Random
from typing import NamedTuple

import pytest

from conclave.sdk.errors import InvalidRequest
from conclave.testing.server import Server
from tests.support import grants
from tests.support.grants import SECRETS, TRIES, grant, join, put_policy, records, remove, rule

SEEDS = range(0, int(os.environ.get("GRANT_SEEDS", "6")), 3)
PEOPLE = ("ann", "bob", "dev", "prod")  # Templates turn the last two into folders.
LEVELS = ("read", "write", "manage")
PLACES = (
    "",
    "shop/",
    "shop/",
    "shop/prod/",
    "shop/prod/",
    "shop/prod/eu/",
    "shop/dev/",
    "shop/db",
    "shop/prod/db",
    "hr/",
)
RULE_PATHS = (
    *("*", "data/*", "data/shop*", "data/shop/*", "data/shop/prod/*", "data/shop/p*", "data/shop/db", "data/+/prod/*"),
    *(
        "data/shop/+/db",
        "data/shop/{{identity.entity.name}}/*",
        "metadata/*",
        "metadata/shop/prod/*",
        "destroy/shop/dev/*",
    ),
)
CAPABILITIES = ("read", "read list", "read create update", "update", "deny", "deny")


class Given(NamedTuple):
    who: str
    level: str
    place: str
    approval: str

    def covers(self, what, name):
        is_inside = name.startswith(self.place) if self.place[-1:] in ("", "/") else name == self.place
        return is_inside and LEVELS.index(TRIES[what][0]) <= LEVELS.index(self.level)


class World:
    """Its people are in the root namespace or in `team/`, and its secrets there or in `team/`."""

    def __init__(self, root, seed, rules_max=2):
        self.random, self.rules_max = Random(seed), rules_max
        root.write("sys/namespaces/team")
        team = root.in_namespace("team")
        self.vault, self.mount = (team if seed % 3 == 1 else root), "team/secret/" if seed % 3 == 2 else "secret/"
        grants.fill(team if seed % 3 else root)
        self.vault.enable_auth("userpass")
        self.vault.write("identity/group/name/leads")
        self.members = {name: {name} for name in PEOPLE} | {
            f"@g{it}": set(self.random.sample(PEOPLE, 2)) for it in (0, 1)
        }
        self.rules = {name: [] for name in PEOPLE}
        self.clients = {}
        for name in PEOPLE:
            grants.add_user(self.vault, name, self._hand_written(f"of-{name}", {name}))
            self.clients[name] = client = grants.log_in(self.vault, name)
            entity_id = client.read("auth/token/lookup-self").data["entity_id"]
            self.vault.write(f"identity/entity/id/{entity_id}", {"name": name})
        for group in ("g0", "g1"):
            for name in sorted(self.members[f"@{group}"]):
                join(self.vault, group, name)
        self.members["@all"] = self.members["@g0"] | self.members["@g1"]
        ids = [self.vault.read(f"identity/group/name/{each}").data["id"] for each in ("g0", "g1")]
        self.vault.write("identity/group/name/all", {"member_group_ids": ids})
        self.vault.write("identity/group/name/g0", {"policies": self._hand_written("of-g0", self.members["@g0"])})

    def _hand_written(self, name, people):
        texts = ["# by hand\n"]
        for path in self.random.sample(RULE_PATHS, min(self.random.choice((0, 1, 1, 2)), self.rules_max)):
            capabilities = self.random.choice(CAPABILITIES)
            approvers = "leads" if capabilities != "deny" and self.random.random() < 0.25 else ""
            texts.append(rule(self.mount + path, capabilities, approvers))
            for each in people:
                pattern = re.escape(path.replace("{{identity.entity.name}}", each)).replace(r"\+", "[^/]+")
                self.rules[each].append((pattern.replace(r"\*", ".*"), capabilities == "deny" or bool(approvers)))
        put_policy(self.vault, name, *texts)
        return name

    def results(self):
        return {
            (person, what, name): grants.tried(client, what, name, self.mount)
            for person, client in self.clients.items()
            for what in TRIES
            for name in SECRETS
        }

    def has_rule(self, person, what, name, *, only_guards):
        path = f"{TRIES[what][1]}/{name}"
        return any(re.fullmatch(it, path) for it, is_guard in self.rules[person] if is_guard or not only_guards)


def check_grant(world, given, live, before, after):
    """Return the requests that the grant is known to permit."""
    promised = set()
    for key, result in after.items():
        person, what, name = key
        is_meant = person in world.members[given.who] and given.covers(what, name)
        is_guarded = world.has_rule(*key, only_guards=True)
        if before[key] != "no" or not is_meant:
            assert result == before[key], f"{given} changes {key}"
        elif is_guarded or (given.approval and what != "describe"):
            assert result != "yes", f"{given} lifts a guard for {key}"
        others = [each for each in live if person in world.members[each.who] and each.covers("read", name)]
        if is_meant and not is_guarded and not any(each.approval for each in others):
            if not given.approval:
                assert result == "yes", f"{given} does not give {key}"
                promised.add(key)
            elif not others and not world.has_rule(*key, only_guards=False):
                assert result != "no", f"{given} does not give {key}"
    return promised


def play(seed):
    counts = Counter()
    with Server() as root:
        world = World(root, seed)
        vault, random, first = world.vault, world.random, records(world.vault)
        live, initial = {}, world.results()
        now = initial
        for _ in range(14):
            approval = "leads" if random.random() < 0.2 else ""
            given = Given(random.choice(sorted(world.members)), random.choice(LEVELS), random.choice(PLACES), approval)
            if any((each.who, each.place) == (given.who, given.place) for each in live):
                continue
            stored = records(vault)
            try:
                grant(vault, given.who, given.level, world.mount + given.place, approval=approval)
            except InvalidRequest:
                assert records(vault) == stored
                counts["refused"] += 1
                continue
            counts["given"] += 1
            before, now = now, world.results()
            live[given] = check_grant(world, given, live, before, now)
            if random.random() < 0.3:
                remove(vault, given.who, world.mount + given.place)
                del live[given]
                now = world.results()
                assert now == before, f"removing {given} restores other results"
                assert records(vault) == stored
        for given in random.sample(sorted(live), len(live)):
            remove(vault, given.who, world.mount + given.place)
            del live[given]
            now = world.results()
            assert not [key for keys in live.values() for key in keys if now[key] != "yes"], f"removing {given} harms"
        assert now == initial
        assert records(vault) == first
    return counts


@pytest.mark.parametrize("seed", SEEDS)
def test_a_grant_gives_its_level_and_nothing_else_and_its_removal_restores_all(seed):
    assert sum(play(each)["given"] for each in range(seed, seed + 3)) > 3


@pytest.mark.parametrize("seed", SEEDS)
def test_an_approval_holds_through_all_other_grants_removals_and_expiries(seed):
    places = ["", "shop/", "shop/prod/", "shop/prod/eu/", "shop/prod/db", "shop/prod/eu/db"]
    with Server() as root:
        world = World(root, seed, rules_max=0)
        vault, random, guarded, lasting = world.vault, world.random, {}, {}
        for step in range(20):
            has_approval = random.random() < (0.9 if step < 4 else 0.2)
            place = random.choice(places[1:] if has_approval else places[:2] + places)
            given = Given(random.choice(sorted(world.members)), random.choice(LEVELS), place, "leads" * has_approval)
            ttl = random.choice(("", "", "1h"))
            if step > 5 and guarded and random.random() < 0.4:
                gone = random.choice(sorted(guarded))
                remove(vault, gone.who, world.mount + gone.place)
                del guarded[gone], lasting[gone]
            elif step == 12:
                vault.advance(4000)
                guarded = {each: keys for each, keys in guarded.items() if lasting[each]}
            elif all((each.who, each.place) != (given.who, given.place) for each in guarded):
                try:
                    grant(vault, given.who, given.level, world.mount + place, approval=given.approval, ttl=ttl)
                except InvalidRequest:
                    continue
                guarded[given], lasting[given] = None, not ttl
            now = world.results()
            for each, keys in guarded.items():
                if keys is None:
                    meant = (it for it in now if it[0] in world.members[each.who] and each.covers("read", it[2]))
                    guarded[each] = [it for it in meant if each.approval and it[1] != "describe" and now[it] != "yes"]
                assert not [it for it in guarded[each] if now[it] == "yes"], f"step {step} lifts {each}"
