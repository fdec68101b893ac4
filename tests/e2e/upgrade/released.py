"""A release as it was packed: its program and three nodes with its data, ready to be started on free ports."""

import http.client
import json
import tarfile
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import msgspec
from msgspec import Struct

from tests.e2e.upgrade.contents import LIFE, Question
from tests.e2e.upgrade.contents_6 import NOWHERE
from tests.support.harness import Cluster, Node

HERE: Final = Path(__file__).parent
NAMES: Final = ("a", "b", "c")
SNAPSHOT: Final = "saved.snap"
QUESTIONS: Final = "questions.json"
PROGRAM: Final = "program"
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
    """Return the packed releases, one for each storage format."""
    return sorted(HERE.glob("format-*.tar.xz"))


def extract(archive: tarfile.TarFile, directory: Path) -> None:
    """Extract one of our own archives. Debian 12's Python has no extraction filters; later ones warn without a filter."""
    archive.extraction_filter = getattr(tarfile, "data_filter", None)
    archive.extractall(directory)


def unpacked(pack: Path, directory: Path) -> Pack:
    """Unpack a release into a directory and return what is known of it."""
    with tarfile.open(pack) as archive:
        extract(archive, directory)
    return msgspec.json.decode((directory / QUESTIONS).read_bytes(), type=Pack)


def program_of(directory: Path) -> Mapping[str, str]:
    """Return the variables by which a node runs the release's program instead of this one, and compiles it only once."""
    return {"PYTHONPATH": str(directory / PROGRAM), "PYTHONSAFEPATH": "1", "PYTHONDONTWRITEBYTECODE": ""}


def cluster_in(directory: Path) -> Cluster:
    """Return three nodes over the directory's data, on free ports, that will find each other; none is started."""
    cluster = Cluster(directory)
    cluster.nodes = [Node(directory, name, more_environment=program_of(directory)) for name in NAMES]
    blocks = "".join(f'  retry_join {{ leader_api_addr = "{node.address}" }}\n' for node in cluster.nodes)
    for node in cluster.nodes:
        text = node.config.read_text().replace("node_id", f"{blocks}  node_id", 1)
        if (directory / PROGRAM / "conclave" / "system" / "webhooks").exists():
            text += f'webhooks {{ allowed_addresses = ["{NOWHERE}"] }}\n'
        node.config.write_text(f'{text}max_lease_ttl = "{LIFE}"\ndefault_lease_ttl = "{LIFE}"\n')
    return cluster


def ask(node: Node, method: str, path: str, fields: Any = None, token: str = "", **headers: str) -> tuple[int, Any]:
    """Send one request and return status and answer, which is bytes if it is no JSON."""
    connection = http.client.HTTPConnection("127.0.0.1", node.api_port, timeout=20)
    try:
        named = {
            f"X-Vault-{name.replace('_', '-')}": value for name, value in {"token": token, **headers}.items() if value
        }
        connection.request(method, quote(f"/v1/{path}", "/?=&"), None if fields is None else json.dumps(fields), named)
        response = connection.getresponse()
        text = response.read()
        is_json = response.getheader("Content-Type", "").startswith("application/json")
        return response.status, (json.loads(text) if is_json else text) if text else None
    finally:
        connection.close()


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
