"""Random subscribers, policies and writes: each stream has exactly the events that a simple model gives it."""

import asyncio
import random
import re
from fnmatch import fnmatchcase

import pytest

from conclave.core.events.emitting import opened
from conclave.core.events.log import Cursor, EventLog
from conclave.system.events import hub
from tests.support.fakes import data_of, on_loop, started_standby, started_vault, until
from tests.support.subscriptions import ROUTE, new_token, rule, subscribe

NAMESPACES = ["", "team/"]
DIRECTORIES = ["", "a/", "b/", "a/b/", "d/" * 13, "d/" * 17, "d/" * 16 + "e/"]
NAMES = ["a", "ab", "c"]
TYPES = ["*", "kv*", "*write", "kv-v2/data-delete"]
RULE_SECONDS = 20


def matches(pattern, path):
    return re.fullmatch(pattern.replace("+", "[^/]+").replace("*", ".*"), path) is not None


class Reader:
    """A token with its policy, and a client that subscribes with it."""

    def __init__(self, name, token):
        self.name, self.token = name, token
        self.rules = []  # pattern, whether it allows, expiry
        self.listener = self.cursor = None
        self.types, self.paths, self.namespaces = "*", [], []
        self.expected = []

    def gets(self, namespace, event, now):
        rules = [allows for path, allows, end in self.rules if now < end and matches(path, namespace + event.path)]
        return (
            rules
            and all(rules)
            and fnmatchcase(event.type, self.types)
            and (not namespace or self.namespaces)
            and (not self.paths or any(matches(each, event.path) for each in self.paths))
        )


class World:
    """Two nodes, and the model of their subscribers."""

    def __init__(self, seed, leader, standby):
        self.chance = random.Random(seed)
        self.leader, self.nodes = leader, [leader, standby]
        self.readers = []
        self.compared = 0

    @property
    def now(self):
        return self.leader.store.now_ns() // 10**9

    def path(self):
        return "secret/data/" + self.chance.choice(DIRECTORIES) + self.chance.choice(NAMES)

    def pattern(self):
        first, *others = self.path().split("/")
        segments = [first, *("+" if self.chance.random() < 0.15 else each for each in others)]
        ending = self.chance.choice([segments[-1], segments[-1], "a*", "*", "*"])
        return "/".join([*segments[:-1], ending])

    async def compare(self):
        """Wait until each stream has reached the end of the log, and compare it with the model."""
        view = self.leader.view()
        log = EventLog(view)
        for reader in (each for each in self.readers if each.listener):
            for cursor, stored in log.after(reader.cursor, 10_000):
                reader.cursor = cursor
                home, event = opened(view, stored)
                if reader.gets(home.namespace.path, event, self.now):
                    reader.expected.append(str(cursor))
                    self.compared += 1
            await until(lambda r=reader: r.listener.frames and Cursor.parse(r.listener.cursor) >= r.cursor)
            assert [each["id"] for each in reader.listener.events] == reader.expected

    async def burst(self):
        def change():
            path = self.chance.choice(NAMESPACES) + self.path()
            return self.leader.write(path, {"data": {}}) if self.chance.random() < 0.8 else self.leader.delete(path)

        for _ in range(2):
            await asyncio.gather(*(change() for _ in range(self.chance.randint(1, 12))))

    async def join(self, reader):
        """Subscribe with new patterns, often from the cursor at which the last stream was left."""
        chance, last = self.chance, ""
        if reader.listener:
            await self.leave(reader)
        if reader.cursor and chance.random() < 0.7:
            last = str(reader.cursor)
        reader.types, reader.namespaces = chance.choice(TYPES), chance.choice([[], ["*"]])
        reader.paths = [self.pattern() for _ in range(chance.choice([0, 0, 2, 4]))]
        reader.cursor, reader.expected = Cursor.parse(last) if last else EventLog(self.leader.view()).head(), []
        query = {"namespaces": "*"} if reader.namespaces else {}
        reader.listener = await subscribe(
            chance.choice(self.nodes),
            reader.types,
            token=reader.token,
            paths=reader.paths,
            query=query,
            last_event_id=last,
        )

    async def leave(self, reader):
        await self.compare()
        if reader.listener:
            cursors = [frame.id for frame in reader.listener.frames if frame.id]  # of events and heartbeats
            reader.cursor = Cursor.parse(self.chance.choice(cursors[-4:]))
            reader.listener.download.close()
            reader.listener = None

    async def change_policy(self, reader):
        """Allow other patterns, some for a short time, and deny one path for a short time."""
        await self.compare()
        chance, soon, late = self.chance, self.now + RULE_SECONDS // 2, self.now + 10**6
        patterns = {chance.choice(NAMESPACES) + self.pattern() for _ in range(chance.randint(0, 6))}
        denied = self.path()
        reader.rules = [(each, True, chance.choice([soon, late, late])) for each in sorted(patterns)]
        reader.rules += [(denied, True, late), (denied, False, soon)]
        policy = ROUTE + "".join(
            rule(path, capabilities=["subscribe" if allows else "deny"]).replace("{", f'{{ expiration = "{end}"\n')
            for path, allows, end in reader.rules
        )
        data_of(await self.leader.write(f"sys/policies/acl/{reader.name}", {"policy": policy}))

    async def expire_rules(self, _reader):
        await self.compare()
        for clock in {node.clock for node in self.nodes}:
            clock.advance(RULE_SECONDS)

    async def revoke(self, reader):
        await self.compare()
        await self.leader.write("auth/token/revoke", {"token": reader.token})
        await self.burst()
        if reader.listener:
            assert await reader.listener.end() == 403
            assert [each["id"] for each in reader.listener.events] == reader.expected
        reader.listener, reader.rules = None, []
        reader.token = await new_token(self.leader, ROUTE, reader.name)
        await self.change_policy(reader)


@pytest.mark.parametrize(("seed", "unread_rows_max"), [(0, 2), (1, 8192)])
@on_loop
async def test_each_stream_has_exactly_the_events_of_the_model(monkeypatch, seed, unread_rows_max):
    limits = {"TICK_SECONDS": 0.001, "HEARTBEAT_SECONDS": 2, "PIECE_EVENTS": 16, "UNREAD_ROWS_MAX": unread_rows_max}
    for name, value in (limits | {"STEPS_AT_ONCE": 1 + seed % 3}).items():
        monkeypatch.setattr(hub, name, value)
    async with started_vault() as leader, started_standby(leader) as standby:
        await leader.write("sys/namespaces/team")
        await leader.write("team/sys/mounts/secret", {"type": "kv-v2"})
        (await subscribe(leader)).download.close()  # starts the recording
        world = World(seed, leader, standby)
        for name in ("p0", "p1", "p2", "p3"):
            world.readers.append(reader := Reader(name, await new_token(leader, ROUTE, name)))
            await world.change_policy(reader)
            await world.join(reader)
        actions = [world.join] * 4 + [world.change_policy] * 3 + [world.leave, world.expire_rules, world.revoke]

        for _ in range(30):
            await world.chance.choice(actions)(world.chance.choice(world.readers))
            await world.burst()
        await world.compare()

    assert world.compared
