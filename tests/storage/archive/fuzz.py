"""Damages archives and bundles, and checks that the reader either fails with one sentence or returns a true state.

    python -m tests.storage.archive.fuzz [--minutes M] [--seed FIRST]

Some cases make the checksums valid again, so that the damage reaches the parsers and the tag.
"""

import hashlib
import re
from io import BytesIO
from random import Random

from msgspec import msgpack

from conclave.storage.archive.bundle import read_contents
from conclave.storage.barrier.keyring import Keyring
from conclave.storage.barrier.seal import KEYRING_KEY
from conclave.storage.errors import StorageError
from tests.migration.fuzz import main, mutated
from tests.storage.archive.histories import History, replayed

ODD_VALUES: list[object] = [
    None,
    True,
    -1,
    0,
    1,
    2,
    9,
    (1 << 63) - 1,
    (1 << 64) - 1,
    1.5,
    "",
    "../x",
    "\n",
    b"",
    b"\1",
    [],
    {},
]


def with_checksum(content):
    return content + hashlib.sha256(content).digest()


def odd(random, part):
    if isinstance(part, list) and part and random.random() < 0.95:
        place = random.randrange(len(part))
        return [*part[:place], odd(random, part[place]), *part[place + 1 :]]
    return mutated(random, part) if isinstance(part, bytes) else random.choice(ODD_VALUES)


def in_objects(random, history, date_ns):
    objects = history.store.objects
    name, other = random.sample(list(objects), 2)
    content = objects.pop(name)
    objects |= random.choice([{}, {name: mutated(random, content)}, {name: objects[other], other: content}])
    return history.fetch(date_ns)


def in_segment(random, history, date_ns):
    number = random.choice([history.head.header.number, random.randint(1, history.head.header.number)])
    name = history.archive.segment_name(number)
    old = history.store.objects[name]
    edited = old[:8] + msgpack.encode(odd(random, msgpack.decode(old[8:-64]))) + old[-64:-32]
    history.store.objects[name] = with_checksum(random.choice([edited, edited, mutated(random, old[:-32])]))
    return history.fetch(date_ns)


def in_bundle(random, history, date_ns):
    return mutated(random, history.fetch(date_ns))


def in_contents(random, history, date_ns):
    whole = history.fetch(date_ns)
    contents = read_contents(BytesIO(whole))
    name, value = random.choice(list(contents._asdict().items()))
    start = contents._replace(**{name: random.choice([0, value - 1, value + 1, (1 << 64) - 1])}).encode()
    return start + whole[len(start) :]


def try_case(seed, file):
    """Return the kind of the outcome; raise anything unexpected."""
    random, history = Random(seed), History(seed=seed).wander(20)
    date_ns = random.choice([history.date_ns, random.choice(list(history.states))])
    layer, expected = (
        random.choice([in_objects, in_segment, in_segment, in_bundle, in_contents]),
        history.states[date_ns],
    )
    try:
        state = replayed(layer(random, history, date_ns), file.parent, Keyring.decode(expected[KEYRING_KEY]))
    except StorageError as error:
        message = str(error)
    else:
        assert state == expected or (layer is in_contents and state in history.states.values())
        return "read"
    assert message.isprintable()
    assert len(message) < 300
    return re.sub(r"\S*\d\S*", "…", message)


if __name__ == "__main__":
    main(try_case, "fuzz-archive", __doc__)
