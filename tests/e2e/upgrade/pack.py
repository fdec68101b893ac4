"""Pack a release: `python -m tests.e2e.upgrade.pack COMMIT N` writes `format-N.tar.xz` with its program, data and answers."""

import io
import shutil
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from tests.e2e.upgrade import contents, contents_6, contents_7, contents_8, contents_9, contents_10
from tests.e2e.upgrade.released import HERE, PROGRAM, QUESTIONS, SNAPSHOT, Pack, ask, cluster_in, extract
from tests.support.harness import Cluster

PACKAGES: Final = ("conclave", "api", "cli", "cluster", "core", "engines", "methods", "storage", "system")
CONTENTS: Final = {
    1: contents.fill,
    6: contents_6.fill,
    7: contents_7.fill,
    8: contents_8.fill,
    9: contents_9.fill,
    10: contents_10.fill,
}
"""By the first format that has them."""
FLUSH_SECONDS: Final = 65
"""Until the nodes have stored what they collect in memory: client counts, read times and audit checkpoints."""


def main(arguments: Sequence[str]) -> int:
    """Pack the release of a commit as the one of a storage format."""
    commit, number = arguments
    directory = Path(tempfile.mkdtemp(prefix="conclave-pack-"))
    try:
        _export(commit, directory / PROGRAM)
        cluster = cluster_in(directory)
        try:
            cluster.start()
            made = _filled(cluster, commit, int(number), directory)
        finally:
            cluster.stop()
        (directory / QUESTIONS).write_bytes(msgspec.json.format(msgspec.json.encode(made)))
        with tarfile.open(HERE / f"format-{number}.tar.xz", "w:xz", preset=9) as archive:
            for name in (PROGRAM, QUESTIONS, SNAPSHOT, *(node.data.name for node in cluster.nodes)):
                archive.add(directory / name, name, filter=_anonymous)
    finally:
        shutil.rmtree(directory)
    return 0


def _export(commit: str, directory: Path) -> None:
    present = subprocess.run(
        ("git", "ls-tree", "--name-only", commit, *PACKAGES), capture_output=True, text=True, check=True
    )
    done = subprocess.run(("git", "archive", commit, *present.stdout.split()), capture_output=True, check=True)
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
        extract(archive, directory)


def _filled(cluster: Cluster, commit: str, number: int, directory: Path) -> Pack:
    first = cluster.nodes[0]
    tokens = {"": "", "root": cluster.token}

    def do(method: str, path: str, fields: Any = None, token: str = "root", expected: int = 200, **headers: str) -> Any:
        status, response = ask(first, method, path, fields, tokens[token], **headers)
        assert status in (expected, 204), (method, path, status, response)
        return response

    questions = [question for since, fill in CONTENTS.items() if since <= number for question in fill(do, tokens)]
    for question in questions:
        if not question.is_asked_once:
            token = tokens[question.token]
            question.status, question.response = ask(first, question.method, question.path, question.fields, token)
    time.sleep(FLUSH_SECONDS)
    status, snapshot = ask(first, "GET", "sys/storage/raft/snapshot", token=cluster.token)
    assert status == 200, snapshot
    (directory / SNAPSHOT).write_bytes(snapshot)
    return Pack(commit, cluster.key, tokens, questions)


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo | None:
    if member.name.endswith("__pycache__"):
        return None
    member.uid = member.gid = 0
    member.uname = member.gname = ""
    member.mtime = 0
    return member


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
