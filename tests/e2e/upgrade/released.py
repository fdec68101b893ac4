"""A release as it was packed: its program and three nodes with its data, ready to be started on free ports."""

import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import msgspec
from msgspec import Struct

from conclave.cluster.features import PROTOCOL
from tests.e2e.upgrade.contents import LIFE, Question
from tests.e2e.upgrade.contents_6 import NOWHERE
from tests.support.harness import Cluster, Node, wait_until
from tests.support.harness.clients import exchange

HERE: Final = Path(__file__).parent
NAMES: Final = ("a", "b", "c")
SNAPSHOT: Final = "saved.snap"
QUESTIONS: Final = "questions.json"
PROGRAM: Final = "program"
PROTOCOLS: Final = {"format-1": 0, "format-6": 3, "format-7": 5, "format-8": 6, "format-9": 7, "format-10": 8}
_ALLOW_DEPRECATED: Final = """import warnings
warnings.simplefilter("ignore", DeprecationWarning)
warnings.simplefilter("ignore", FutureWarning)
"""
"""Nodes of tests treat warnings as errors, but a release cannot know what a later Python or library deprecates."""
PASSING: Final = frozenset(
    {
        "request_id",
        "counter",
        "ttl",
        "lease_duration",
        "expire_time",
        "last_renewal",
        "last_renewal_time",
        "last_update_time",
        "warnings",
    }
)
"""Fields that change by themselves, or that say something to people alone."""
DRAWN: Final = frozenset({"client_token", "accessor"})
"""Fields that are drawn at random where a response hands out a new token."""


class Pack(Struct):
    """What is known of the packed data: the release's commit, its keys, and its responses."""

    commit: str
    key: str
    tokens: dict[str, str]
    questions: list[Question]


def packs() -> list[Path]:
    """Return the packed releases, one for each storage format, oldest first."""
    return sorted(
        HERE.glob("format-*.tar.xz"), key=lambda each: int(each.name.removeprefix("format-").partition(".")[0])
    )


def older_packs() -> list[Path]:
    """Return the releases with a lower protocol version than this program's. They must reject its data."""
    return [each for each in packs() if PROTOCOLS[each.name.partition(".")[0]] < PROTOCOL]


def extract(archive: tarfile.TarFile, directory: Path) -> None:
    """Extract one of our own archives. Debian 12's Python has no extraction filters; later ones warn without a filter."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(directory)


def unpacked(pack: Path, directory: Path) -> Pack:
    """Unpack a release into a directory and return what is known of it."""
    with tarfile.open(pack) as archive:
        extract(archive, directory)
    (directory / PROGRAM / "sitecustomize.py").write_text(_ALLOW_DEPRECATED)
    return msgspec.json.decode((directory / QUESTIONS).read_bytes(), type=Pack)


def program_of(directory: Path) -> Mapping[str, str]:
    """Return the variables by which a node runs the release's program instead of this one, and compiles it only once."""
    return {"PYTHONPATH": str(directory / PROGRAM), "PYTHONSAFEPATH": "1", "PYTHONDONTWRITEBYTECODE": ""}


def cluster_in(directory: Path) -> Cluster:
    """Return three nodes over the directory's data, on free ports, that will find each other; none is started."""
    config = f'max_lease_ttl = "{LIFE}"\ndefault_lease_ttl = "{LIFE}"\n'
    if (directory / PROGRAM / "conclave" / "system" / "webhooks").exists():
        config += f'webhooks {{ allowed_addresses = ["{NOWHERE}"] }}'
    cluster = Cluster(directory, NAMES, more_config=config, more_environment=program_of(directory))
    cluster.configure(retry_join=cluster.nodes)
    return cluster


def ask(node: Node, method: str, path: str, fields: Any = None, token: str = "", **headers: str) -> tuple[int, Any]:
    """Send one request and return status and answer, which is bytes if it is no JSON."""
    named = {f"X-Vault-{name.replace('_', '-')}": value for name, value in headers.items() if value}
    response = exchange(node.connection(), method, quote(path, "/?=&"), fields, token, **named)
    is_json = response.headers.get("content-type", "").startswith("application/json")
    return response.status, response.json() if is_json else response.body or None


def finish_upgrade(cluster: Cluster) -> None:
    """End the trial period, if there is one, and wait until every node knows that."""
    wait_until(lambda: ask(cluster.leader(), "POST", "sys/upgrade/finish", {}, cluster.token)[0] == 204, "it finishes")
    wait_finished(cluster, *cluster.alive())


def wait_finished(cluster: Cluster, *nodes: Node) -> None:
    wait_until(lambda: all(cluster.get(it, "sys/upgrade")["state"] == "finished" for it in nodes), "it is final")


def differences(question: Question, status: int, response: Any) -> list[str]:
    """Return where a response lacks what the release's response had; new fields are no difference."""
    name = f"{question.method} {question.path}"
    if status != question.status:
        return [f"{name} as {question.token or 'nobody'}: status {status} instead of {question.status}: {response}"]
    is_login = "/login" in question.path
    return [
        f"{name}: {place}"
        for place in _lacking(question.response, response, "", PASSING | (DRAWN if is_login else set()))
    ]


def _lacking(before: Any, after: Any, place: str, ignored: frozenset[str]) -> Iterator[str]:
    if isinstance(before, dict) and isinstance(after, dict):
        for key, value in before.items():
            if key not in ignored:
                yield from _lacking(value, after.get(key), f"{place}.{key}", ignored)
    elif before != after:
        yield f"{place[1:]} is {after!r} instead of {before!r}"
