"""The docs say what the code does: reference pages are made from it, and what the prose names exists."""

import re
import subprocess
import sys
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType

import pytest
import yaml
from msgspec import Struct, structs

from conclave.cli.registry import REGISTRY as COMMANDS
from conclave.config.schema import AuditDevice, Listener, RaftStorage, RetryJoin, ServerConfig, Telemetry, UserLockout
from conclave.config.values import meta_of
from conclave.engines import REGISTRY as ENGINES
from conclave.methods import REGISTRY as METHODS
from conclave.telemetry.metrics import Metrics, prometheus_name
from conclave.telemetry.monitoring import ALERTS
from tests.support.source import source_files

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
PAGES = sorted(DOCS.rglob("*.md"))
EVERYWHERE = [*ROOT.glob("*.md"), *PAGES, *(ROOT / "tests").rglob("*.md")]
FROM_OPENSSL = ("failed to verify certificate: unable to get local issuer certificate", "certificate is not valid for")
"""Messages that the command line passes on."""
EMERGENCIES = [DOCS / "guides/operate/troubleshooting.md", *sorted(DOCS.glob("guides/emergencies/*.md"))]
NOT_A_MESSAGE = re.compile(r"^(conclave|operator|raft|systemctl|journalctl|chown|df) |^[-\[]|^[\w-]+ -\w| = ")
"""Commands, flags and configuration."""


def headings(page: str) -> set[str]:
    return set(re.findall(r"^#+ (.+)$", (DOCS / page).read_text(), re.MULTILINE))


def test_the_reference_pages_are_what_the_code_says() -> None:
    done = subprocess.run(
        [sys.executable, "-m", "scripts.reference", "--check"], cwd=ROOT, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr


def test_every_configuration_key_has_a_row_in_the_table_of_its_block() -> None:
    blocks: dict[str, type[Struct]] = {
        "Top level": ServerConfig,
        'storage "raft"': RaftStorage,
        "retry_join, in storage": RetryJoin,
        "telemetry": Telemetry,
        'audit "TYPE" "PATH"': AuditDevice,
        'user_lockout "NAME"': UserLockout,
    }
    sections = (DOCS / "reference/configuration.md").read_text(encoding="utf-8").split("\n## ")
    rows = {
        section.partition("\n")[0]: set(re.findall(r"^\| `([^`]+)` \|", section, re.MULTILINE)) for section in sections
    }

    for title, kind in blocks.items():  # a field without a description is the block's label
        keys = {field.encode_name for field in structs.fields(kind) if meta_of(field).description}
        assert keys == rows[title], title
    listener = {field.encode_name for field in structs.fields(Listener) if meta_of(field).description}
    assert listener == rows['listener "tcp" and "unix"'] | rows['listener "tcp"']


def test_every_command_has_a_heading() -> None:
    assert {f"conclave {name}" for name in COMMANDS} <= headings("reference/cli.md")


def test_every_example_of_a_command_is_a_block() -> None:
    outside = re.sub(r"^```.*?^```$", "", (DOCS / "reference/cli.md").read_text(), flags=re.MULTILINE | re.DOTALL)

    assert re.findall(r"^ *\$ .*$", outside, re.MULTILINE) == []


def test_every_mount_has_an_api_page() -> None:
    linked = re.findall(r"^\| \[`(.+?)`\]\(", (DOCS / "reference/api/index.md").read_text(), re.MULTILINE)

    assert set(linked) == {"sys", *ENGINES, *(f"auth/{name}" for name in METHODS)}


def test_every_engine_and_method_has_a_row_on_the_page_of_engines() -> None:
    pages = [DOCS / "guides/secrets/engines.md", DOCS / "guides/auth/methods.md"]
    rows = {row for page in pages for row in re.findall(r"^\| `([\w-]+)` \|", page.read_text("utf-8"), re.MULTILINE)}

    assert rows == {name.partition("-v")[0] for name in (*ENGINES, *METHODS)}, (
        "each registered type needs a row in docs/guides/secrets/engines.md or docs/guides/auth/methods.md"
    )


def test_every_metric_has_a_heading() -> None:
    assert {f"`{prometheus_name(metric.name)}`" for metric in Metrics()} <= headings("reference/metrics.md")


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(DOCS)))
def test_every_file_that_a_page_names_exists(page: Path) -> None:
    named = re.findall(
        r"`((?:api|bench|cluster|conclave|docs|examples|scripts|storage|tests)/[\w./-]*)`(?!:\n\n```python)",
        page.read_text(),
    )

    assert [name for name in named if "NAME" not in name and not (ROOT / name).exists()] == []  # NAME is a placeholder


def anchors(page: Path) -> set[str]:
    """Return the names that links into a page can have."""
    text = re.sub(r"^```.*?^```$", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE | re.DOTALL)
    headings = [re.sub(r"[^\w\s-]", "", heading).lower() for heading in re.findall(r"^#+ (.+)$", text, re.MULTILINE)]
    return {re.sub(r"[-\s]+", "-", heading) for heading in headings} | set(re.findall(r'<a id="(.+?)">', text))


@pytest.mark.parametrize("page", EVERYWHERE, ids=lambda page: str(page.relative_to(ROOT)))
def test_every_link_leads_to_something(page: Path) -> None:
    links = [link for link in re.findall(r"\]\(([^)\s]+)\)", page.read_text(encoding="utf-8")) if "://" not in link]
    targets = [
        (page.parent / path if path else page, anchor) for path, _, anchor in (li.partition("#") for li in links)
    ]

    assert [str(target) for target, _ in targets if not target.exists()] == []
    assert [f"{target}#{anchor}" for target, anchor in targets if anchor and anchor not in anchors(target)] == []


def test_every_page_is_in_the_menu() -> None:
    listed = re.findall(
        r"[\w./-]+\.md$", yaml.safe_dump(yaml.safe_load((ROOT / "mkdocs.yml").read_text())["nav"]), re.MULTILINE
    )
    pages = [page for page in PAGES if not page.match("adr/0*.md")]  # Their index lists them.
    missing = [str(page.relative_to(DOCS)) for page in pages if str(page.relative_to(DOCS)) not in listed]

    assert not missing, f"add to `nav` in mkdocs.yml: {missing}"
    assert sorted(DOCS / name for name in listed) == pages, "mkdocs.yml lists a page twice, or one that does not exist"


def test_every_page_is_linked_from_an_index() -> None:
    indexes = [page for page in PAGES if page.name == "index.md"]
    linked = {index.parent / link for index in indexes for link in re.findall(r"\]\(([^)#]+)\)", index.read_text())}
    linked |= set(EMERGENCIES[1:])  # Troubleshooting is their index, which a test below checks.

    assert [page for page in PAGES if page not in {*linked, DOCS / "index.md"}] == []


@pytest.fixture(scope="module")
def our_texts() -> str:
    """The alerts, and all strings of the source. They come from its bytecode, because parsing takes seconds."""
    texts = [ALERTS.read_text("utf-8")]
    waiting: list[object] = [SourceFileLoader(file.stem, str(file)).get_code(file.stem) for file in source_files()]
    while waiting:
        match constant := waiting.pop():
            case CodeType():
                waiting += constant.co_consts
            case tuple() | frozenset():
                waiting += constant
            case bytes():
                texts.append(constant.decode("latin-1"))
            case str():
                texts.append(constant)
    return "\0".join(texts)


def quoted_messages(page: Path) -> list[str]:
    """Return the code spans of several words that are not commands, and the lines of text blocks that follow no command."""
    text = re.sub(r"^ +", "", page.read_text(encoding="utf-8"), flags=re.MULTILINE)
    blocks = re.findall(r"(?<!```\n\n)^```text\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
    prose = re.sub(r"^```.*?^```$", "", text, flags=re.MULTILINE | re.DOTALL).replace("\n", " ")
    quoted = re.findall(r"`([^`]+)`", prose) + "".join(blocks).splitlines()
    return [each for each in quoted if " " in each and not NOT_A_MESSAGE.search(each)]


@pytest.mark.parametrize("page", EMERGENCIES, ids=lambda page: page.name)
def test_every_message_that_an_emergency_page_quotes_is_one_of_ours(page: Path, our_texts: str) -> None:
    parts = {part.strip() for message in quoted_messages(page) for part in re.split(r"…|  |\d+", message)}

    assert [part for part in sorted(parts - {*FROM_OPENSSL}) if part not in our_texts] == []


def test_troubleshooting_leads_from_messages_to_every_emergency_page() -> None:
    index, *pages = EMERGENCIES

    assert len(quoted_messages(index)) > 20
    assert [page.name for page in pages if f"(../emergencies/{page.name}" not in index.read_text("utf-8")] == []


def test_the_readme_has_the_counts_of_the_page_on_clients() -> None:
    readme, page = ((ROOT / name).read_text("utf-8") for name in ("README.md", "docs/reference/clients.md"))
    counts = re.compile(r"\| (\d+) \| (\d+) \| (\d+) \|$", re.MULTILINE)
    programs = re.findall(r"^\| (?!client )", page.partition("\n## ")[0], re.MULTILINE)

    assert counts.findall(readme) == counts.findall(page) != []
    assert f"These {len(programs)} programs" in readme


def test_no_page_installs_conclave_by_a_name_on_pypi() -> None:
    """The project is not on PyPI, so such a command would install a stranger's package."""
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    by_name = re.compile(r"pipx? +(install|inject)( +-\S+)* +['\"]?conclave")

    assert [page.name for page in pages if by_name.search(page.read_text())] == []
