"""Pack a release: `python -m tests.e2e.upgrade.pack VERSION COMMIT` lets its program write the parts of a pack.

Add the version to `RELEASES` first. The program of the last release is packed, too.
"""

import io
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import msgspec

from tests.e2e.backup.archives import CONFIG, wait_archived, write
from tests.e2e.upgrade import released
from tests.e2e.upgrade.released import ARCHIVE, AUDIT_LOG, DUMP, QUESTIONS, SNAPSHOT, Pack, ask, releases_with
from tests.support.harness import Cluster
from tests.support.programs import program
from tests.support.stores.etcd import etcd_cluster
from tests.support.stores.postgresql import LOGIN, PostgresStore, connection_url, storage_block

PACKAGES: Final = ("conclave", "api", "cli", "cluster", "core", "engines", "methods", "storage", "system")
PLUGIN_MANUAL: Final = ("docs/internals/writing-an-engine.md", "docs/guides/plugins")
KEPT: Final = ("data-*", QUESTIONS, SNAPSHOT, AUDIT_LOG, ARCHIVE, DUMP)
FLUSH_SECONDS: Final = 65
"""Until the nodes have stored what they collect in memory: client counts, read times and audit checkpoints."""


@dataclass
class Recorder:
    """Each method lets the release write one part into a directory."""

    version: str
    commit: str
    variables: Mapping[str, str]

    def cluster(self, directory: Path) -> None:
        with self._nodes(directory, "abc") as cluster:
            cluster.configure(retry_join=cluster.nodes)
            cluster.start()
            pack = self._filled(cluster)
            status, snapshot = ask(cluster.leader(), "GET", "sys/storage/raft/snapshot", token=cluster.token)
            assert status == 200, snapshot
        (directory / SNAPSHOT).write_bytes(snapshot)
        _save(pack, directory)

    def node(self, directory: Path) -> None:
        has_archive = self._has("archives")
        allowed = f'snapshots {{ allowed_paths = ["{directory}"] }}\n' if has_archive else ""
        with self._nodes(directory, "a", allowed) as cluster:
            cluster.start()
            chain = {"chain": True} if self._has("audit chains") else {}
            write(cluster, "sys/audit/kept", type="file", options={"file_path": AUDIT_LOG}, **chain)
            if has_archive:
                place = {"storage_type": "local", "path_prefix": str(directory / ARCHIVE)}
                write(cluster, CONFIG, **place, interval="1h", retain=9, sync_interval="1s")
                wait_archived(cluster)  # So the base is almost empty, and the segments have the data.
            namespace_key = _seal_a_namespace(cluster) if self._has("namespaces") else ""
            pack = self._filled(cluster)
            pack.namespace_key = namespace_key
            if has_archive:
                wait_archived(cluster)
                cluster.insist(cluster.leader(), "DELETE", CONFIG)  # Its path will not exist.
            cluster.stop(signal.SIGTERM)
        _save(pack, directory)

    def postgresql(self, directory: Path) -> None:
        server = PostgresStore()
        try:
            url = connection_url(server.port)
            pack = self._filled_store(directory, storage_block(url))
            dump = (program("pg_dump"), url, "--format=custom", "--compress=0", f"--table={LOGIN[0]}.*")
            subprocess.run((*dump, f"--file={directory / DUMP}"), check=True)
        finally:
            server.remove()
        _save(pack, directory)

    def etcd(self, directory: Path) -> None:
        with etcd_cluster() as etcd:
            pack = self._filled_store(directory, etcd.block())
            etcd.ask("compact", "--physical", str(etcd.members[0].status()["header"]["revision"]))
            etcd.ask("defrag")
            etcd.ask("snapshot", "save", directory / DUMP)
        _save(pack, directory)

    def _has(self, feature: str) -> bool:
        return self.version in releases_with(feature)

    def _nodes(self, directory: Path, names: str, config: str = "", **settings: Any) -> Cluster:
        config += released.LIFETIMES
        if self._has("webhooks"):
            config += released.WEBHOOKS
        directory.mkdir()
        return Cluster(
            directory,
            names,
            more_config=config,
            more_environment=self.variables,
            working_directory=directory,
            **settings,
        )

    def _filled_store(self, directory: Path, block: str) -> Pack:
        with self._nodes(directory, "a", storage=block) as cluster:
            cluster.start()
            return self._filled(cluster)

    def _filled(self, cluster: Cluster) -> Pack:
        pack = released.filled(cluster, self.version)
        pack.commit = self.commit
        time.sleep(FLUSH_SECONDS)  # No response shows that the nodes have stored it.
        return pack


def main(version: str, commit: str) -> None:
    with tempfile.TemporaryDirectory(prefix="conclave-pack-") as name:
        directory = Path(name)
        export(commit, directory / "program")
        if version == released.LAST:
            compress(released.PROGRAM, directory / "program", sorted((directory / "program").iterdir()))
        recorder = Recorder(version, commit, released.variables_of(directory / "program"))
        parts = [recorder.cluster, recorder.node]
        if version in releases_with("stores"):
            parts += [recorder.postgresql, recorder.etcd]
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda part: part(directory / part.__name__), parts))
        shutil.rmtree(directory / "program")
        kept = sorted(path for pattern in KEPT for path in directory.glob(f"*/{pattern}"))
        compress(released.PACKS / f"{version}.tar.xz", directory, kept)


def export(commit: str, directory: Path) -> None:
    """Write the program of a commit, and its manual for plugins, into a directory."""
    present = subprocess.check_output(("git", "ls-tree", "--name-only", commit, *PACKAGES, *PLUGIN_MANUAL), text=True)
    content = subprocess.check_output(("git", "archive", commit, *present.split()))
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        archive.extractall(directory)


def compress(file: Path, directory: Path, paths: list[Path]) -> None:
    with tarfile.open(file, "w:xz", preset=9) as archive:
        for path in paths:
            archive.add(path, path.relative_to(directory), filter=_anonymous)


def _seal_a_namespace(cluster: Cluster) -> str:
    made = write(cluster, "sys/namespaces/safe", seal='seal "shamir" { shares = 1 threshold = 1 }')
    (share,) = made["data"]["key_shares"]
    write(cluster, "sys/namespaces/safe/unseal", key=share)
    write(cluster, "safe/sys/mounts/kv", type="kv")
    write(cluster, "safe/kv/a", k="v")
    return str(share)


def _save(pack: Pack, directory: Path) -> None:
    pack.time_seconds = int(time.time())
    (directory / QUESTIONS).write_bytes(msgspec.json.format(msgspec.json.encode(pack)))


def _anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
    return member.replace(uid=0, gid=0, uname="", gname="", mtime=0, deep=False)


if __name__ == "__main__":
    main(*sys.argv[1:])
