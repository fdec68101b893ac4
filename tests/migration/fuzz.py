"""Damages snapshots at each layer, and checks that the reader either fails with its own error or reads the right records.

    python -m tests.migration.fuzz [--minutes M] [--seed FIRST]

The layers above the damaged one are made valid again, so that the damage reaches its parser.
"""

import argparse
import base64
import gzip
import itertools
import json
import re
import secrets
import tarfile
import tempfile
import time
from collections import Counter
from pathlib import Path
from random import Random

from conclave.formats import import_stream
from conclave.migration.errors import Unreadable
from tests.migration.reading import RECORDS, Tree, file_of, packed, read, state_of
from tests.support.vault_snapshots import members_of, tar_of, varint

ODD_BYTES = [b"\0", b"\xff" * 9, varint(1 << 31), varint(1 << 63), b"\x80", b"[" * 5000, b"/", b"\n", b"\xed\xa0\x80"]
ODD_VALUES: list[object] = [
    None,
    True,
    -1,
    0,
    1 << 70,
    1.5,
    "",
    "x",
    "AAAA",
    "\x1b\n",
    "\ud800",
    "../",
    [],
    [None],
    {},
    {"a": []},
]


def mutated(random, content):
    for _ in range(random.choice([1, 1, 2, 8])):
        start = random.randint(0, len(content))
        end = start + random.choice([0, 1, 1, 4, 100, len(content)])
        flipped = bytes(byte ^ 1 << random.randrange(8) for byte in content[start : start + 1])
        middle = random.choice([b"", flipped, random.randbytes(4), content[start:end] * 2, random.choice(ODD_BYTES)])
        content = content[:start] + middle + content[end:]
    return content


def mutated_json(random, value):
    def odd(part):
        if isinstance(part, dict | list) and part and random.random() < 0.8:
            key = random.choice(list(part) if isinstance(part, dict) else range(len(part)))
            part[key] = odd(part[key])
            return part
        return random.choice(ODD_VALUES)

    text = json.dumps(value)
    return mutated(random, text.encode()) if random.random() < 0.3 else json.dumps(odd(json.loads(text))).encode()


def members(tree):
    return members_of(state_of(tree.stored), tree.keys.seal)


def in_gzip(random, tree):
    return mutated(random, packed(members(tree)))


def in_tar(random, tree):
    return gzip.compress(mutated(random, tar_of(members(tree).items()).rstrip(b"\0") + bytes(1536)), 1, mtime=0)


def in_tar_header(random, tree):
    pieces = []
    for name, content in random.sample(list(members(tree).items()) * 2, random.randint(3, 5)):
        member = tarfile.TarInfo(name)
        member.size = random.choice([len(content)] * 9 + [-1, 0, 1 << 20, 1 << 40, len(content) + 1])
        member.type = random.choice([tarfile.REGTYPE] * 15 + [*tarfile.SUPPORTED_TYPES, tarfile.XHDTYPE])
        form = random.choice([tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
        pieces += [member.tobuf(form), content, bytes(-len(content) % 512)]
    return b"".join(pieces) + bytes(1024)


def in_sums(random, tree):
    whole = members(tree)
    name, content = random.choice(
        [
            ("SHA256SUMS", mutated(random, whole["SHA256SUMS"])),
            ("SHA256SUMS.sealed", mutated(random, whole["SHA256SUMS.sealed"])),
            ("SHA256SUMS.sealed", tree.keys.seal(mutated(random, whole["SHA256SUMS"]))),
        ]
    )
    return packed(whole | {name: content})


def in_meta(random, tree):
    meta = mutated_json(random, json.loads(members(tree)["meta.json"]))
    return packed(members_of(state_of(tree.stored), tree.keys.seal, meta))


def in_state(random, tree):
    return packed(members_of(mutated(random, state_of(tree.stored)), tree.keys.seal))


def in_values(random, tree):
    """This includes the blobs, and the encrypted keyrings."""
    path = random.choice(sorted(tree.stored))
    return file_of(tree.keys, tree.stored | {path: mutated(random, tree.stored[path])})


def in_keys(random, tree):
    keys = tree.keys
    root_key = base64.b64encode(keys.root_key).decode()
    terms = [{"Term": term, "Value": base64.b64encode(key).decode()} for term, key in keys.terms.items()]
    path, encrypt, value = random.choice(
        [
            ("core/hsm/barrier-unseal-keys", keys.seal, [root_key]),
            ("core/keyring", keys.keyring, {"Keys": terms, "RotationConfig": {"Interval": 0}}),
            ("core/seal-config", bytes, keys.config),
            ("core/cluster/local/info", None, {"id": "a"}),
            ("core/namespaces/uuid-team", None, {"id": "id-team", "path": "team/", "tainted": False}),
            ("namespaces/uuid-team/core/seal-config", None, keys.config),
        ]
    )
    plaintext = mutated_json(random, value)
    return file_of(keys, tree.stored | {path: encrypt(plaintext) if encrypt else keys.encrypt(path, plaintext)})


LAYERS = [in_gzip, in_tar, in_tar_header, in_sums, in_meta, in_state, in_values, in_keys]
UNAUTHENTICATED = LAYERS[:4]
"""Without the keys, nobody can make the reader yield other records."""


def try_case(seed, file):
    """Return the kind of the outcome; raise anything unexpected."""
    random = Random(seed)
    tree = Tree(random.randbytes)
    tree.add("team/", has_seal=True)
    tree.add("team/app/")
    layer = random.choice(LAYERS)
    file.write_bytes(layer(random, tree))
    try:
        header, found = read(file, tree.keys.shares, tree.shares)
    except Unreadable as error:
        message = str(error)
    else:
        assert import_stream.decode_header(next(import_stream.encode(header, []))[4:]) == header
        assert layer not in UNAUTHENTICATED or (dict(RECORDS).items() <= found.items() and len(found) == 8)
        return "read"
    assert message.isprintable()
    assert len(message) < (2002 if "namespace " in message else 300)  # the operator needs a long path whole
    return re.sub(r"(record in|no record|namespace) .*", r"\1 …", message.partition(";")[0])


def main(try_case, target, description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=1)
    parser.add_argument("--seed", type=int, default=secrets.randbelow(1 << 32), help="of the first case")
    arguments, outcomes = parser.parse_args(), Counter()
    end = time.monotonic() + 60 * arguments.minutes
    with tempfile.TemporaryDirectory() as directory:
        for seed in itertools.count(arguments.seed):
            try:
                outcomes[try_case(seed, Path(directory, "snapshot"))] += 1
            except Exception as error:
                error.add_note(f"Repeat it with: make {target} SEED={seed}")
                raise
            if time.monotonic() > end:
                break
    lines = [f"{count:8}  {outcome}" for outcome, count in outcomes.most_common()]
    print(*lines, f"{outcomes.total()} cases from seed {arguments.seed} passed", sep="\n")  # noqa: T201  (a program)


if __name__ == "__main__":
    main(try_case, "fuzz-import", __doc__)
