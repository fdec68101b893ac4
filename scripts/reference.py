"""Write the reference pages of docs/ from the declarations they describe, or check that they are up to date.

    python scripts/reference.py            writes the generated pages of docs/reference/, and deletes stale API pages
    python scripts/reference.py --check    names the pages that are out of date; exit code 1 if any is

A page's introduction is written by hand and ends with a marker; the rest is generated: configuration keys from
`conclave/config/schema.py`, commands from the registry of the command line, metrics from the table in
`conclave/telemetry/metrics.py`. The API pages, one for each mount, come entirely from the engines' declarations.
"""

import re
import sys
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, Literal, get_args, get_origin

from msgspec import NODEFAULT, Meta, Struct, structs

from conclave.cli import registry
from conclave.cli.command import FORMAT, HTTP_FLAGS
from conclave.cli.flags import Flag, Kind
from conclave.cli.registry import load
from conclave.config import schema
from conclave.config.seals import SEALS, Seal
from conclave.config.unsupported import UNSUPPORTED
from conclave.config.values import plain_type
from conclave.engines import REGISTRY as ENGINES
from conclave.formats.durations import format_duration
from conclave.methods import REGISTRY as METHODS
from conclave.sdk.engine import Declaration, Engine, Operation, Works
from conclave.system.routes.whole import System
from conclave.telemetry.metrics import Metrics, Summary, prometheus_name
from conclave.telemetry.prometheus import kind_of

DOCS: Final = Path(__file__).resolve().parent.parent / "docs" / "reference"
API: Final = DOCS / "api"
SAME_METHODS: Final = {"oidc": "jwt"}
"""Auth methods that are another one under a second name, and share its page."""
PLACES: Final = {
    Works.IN_NAMESPACES: ("namespace", "exists in every namespace", "400 outside the root namespace"),
    Works.ON_SECONDARY: ("secondary", "works on a DR secondary", "400"),
    Works.ON_UNCHECKED_STATE: (
        "unchecked",
        "works while the node's state is [being checked, or corrupt](../health.md#integrity-checks)",
        "forwarded or held, or 503",
    ),
    Works.UNDER_OVERLOAD: ("overload", "is never rejected for overload", "may get 503"),
    Works.WITH_FAILED_AUDIT: ("failed audit", "works while all audit devices fail", "rejected"),
}
SHARED_FIELDS_MIN: Final = 6
"""Fewer fields are easier to read again than to look up."""
MOUNTS: Final[tuple[tuple[str, str, type[Engine]], ...]] = (
    ("sys.md", "sys", System),
    *((f"secrets/{name}.md", name, engine) for name, engine in sorted(ENGINES.items())),
    *((f"auth/{SAME_METHODS.get(name, name)}.md", f"auth/{name}", method) for name, method in sorted(METHODS.items())),
)
"""Each API page: its file below `API`, the default path of the mount, and the engine."""
MARKER: Final = "<!-- What follows is written by scripts/docs. Change the source it describes, and run that. -->\n"
CONFIGURATION_BLOCKS: Final[tuple[tuple[str, type[Struct]], ...]] = (
    ("Top level", schema.ServerConfig),
    ('storage "raft"', schema.RaftStorage),
    ("retry_join, in storage", schema.RetryJoin),
    ('storage "file"', schema.FileStorage),
    ('storage "postgresql" and "etcd"', schema.ExternalStorage),
    ('storage "postgresql"', schema.PostgreSqlStorage),
    ('storage "etcd"', schema.EtcdStorage),
    ('listener "tcp" and "unix"', schema.AnyListener),
    ('listener "tcp"', schema.Listener),
    ('listener "unix"', schema.UnixListener),
    ("telemetry, in listener", schema.ListenerTelemetry),
    ("seal", Seal),
    *((f'seal "{name}"', kind) for name, kind in SEALS.items() if name != "shamir"),
    ("telemetry", schema.Telemetry),
    ("traces", schema.Traces),
    ("snapshots", schema.Snapshots),
    ("webhooks", schema.Webhooks),
    ('audit "TYPE" "PATH"', schema.AuditDevice),
    ('user_lockout "NAME"', schema.UserLockout),
    ('service_registration "kubernetes"', schema.KubernetesRegistration),
)
"""Each block of the configuration: its title and its keys."""
EXAMPLE: Final = DOCS.parents[1] / "deploy" / "conclave.hcl"
ABSENT: Final = ("there is no", "there are no", "there is one ", "there is the ", "no traces", "nothing is reported")
ABSENT_HERE: Final = "there is nothing of the kind to configure"
"""How keys without a replacement are summed up; the server's warning has the reason of each."""
OTHER_SERVERS_FLAGS: Final = frozenset(
    {
        "auto-join-port",
        "auto-join-scheme",
        "experiment",
        "policy-override",
        "pprof-dump-dir",
        "recovery",
        "recovery-token",
        "stored-shares",
    }
)
"""Flags that the command line has for Vault and OpenBao servers, and that Conclave rejects or ignores."""
METHODS_OF_OPERATIONS: Final = {
    Operation.READ: "GET",
    Operation.CREATE: "POST",
    Operation.UPDATE: "POST",
    Operation.PATCH: "PATCH",
    Operation.DELETE: "DELETE",
    Operation.LIST: "LIST",
    Operation.SCAN: "SCAN",
}


def main() -> int:
    """Write or check every page; return the exit code."""
    pages = _pages()
    changed = [file for file, text in pages.items() if not file.exists() or file.read_text(encoding="utf-8") != text]
    obsolete = [file for file in API.rglob("*.md") if file not in pages]
    if sys.argv[1:] == ["--check"]:
        for file in sorted([*changed, *obsolete]):
            print(f"{file.relative_to(DOCS)} is out of date; run scripts/docs and look at the difference")
        return 1 if changed or obsolete else 0
    for file in changed:
        file.parent.mkdir(exist_ok=True)
        file.write_text(pages[file], encoding="utf-8")
    for file in obsolete:
        file.unlink()
    return 0


def _pages() -> dict[Path, str]:
    introduced = {"configuration": configuration(), "api/index": api_index(), "cli": commands(), "metrics": metrics()}
    pages = {DOCS / f"{name}.md": [_introduction(DOCS / f"{name}.md"), *lines] for name, lines in introduced.items()}
    pages |= {
        API / page: list(api_page(mount, engine)) for page, mount, engine in MOUNTS if engine.type not in SAME_METHODS
    }
    return {file: "\n".join(lines).rstrip() + "\n" for file, lines in pages.items()}


def _introduction(file: Path) -> str:
    introduction, marker, _ = file.read_text(encoding="utf-8").partition(MARKER)
    if not marker:
        raise SystemExit(f"{file} has no line {MARKER!r}")
    return introduction + marker


# -- configuration --


def configuration() -> Iterator[str]:
    """Yield the sections on configuration keys."""
    if EXAMPLE.exists():
        yield from ["## Complete example", "", "The package installs this file as `share/conclave/conclave.hcl`.", ""]
        yield from ["```hcl", EXAMPLE.read_text(encoding="utf-8").strip(), "```", ""]
    for title, kind in CONFIGURATION_BLOCKS:
        yield from _keys(title, kind)
    yield from ["## Environment", "", "| variable (`BAO_…` overrides `VAULT_…`) | key |", "|---|---|"]
    yield from (f"| `BAO_{name}`, `VAULT_{name}` | `{key}` |" for name, key in schema.ENVIRONMENT.items())
    yield from [
        "",
        "## Keys without effect",
        "",
        "Keys of Vault, OpenBao and their agents that do nothing here. Each is a warning at start, unless its value selects",
        "what this server does anyway. A `*` stands for any rest of a name.",
        "",
        "| keys | why, and what to do instead |",
        "|---|---|",
    ]
    by_reason: dict[str, list[str]] = {}
    for key, known in sorted(UNSUPPORTED.items()):
        is_absent = known.reason.startswith(ABSENT)
        by_reason.setdefault(ABSENT_HERE if is_absent else known.reason, []).append(f"`{key}`")
    yield from (f"| {', '.join(keys)} | {reason} |" for reason, keys in by_reason.items())


def _keys(title: str, kind: type[Struct]) -> Iterator[str]:
    name, _, text = (kind.__doc__ or "").strip().splitlines()[0].rpartition("`: ")
    yield from [f"## {title}", "", text[0].upper() + text[1:] if name else text, ""]
    yield from ["| key | value | default | meaning |", "|---|---|---|---|"]
    own = kind.__annotations__  # those of a class that it extends have a section of their own
    for field in structs.fields(kind):
        if field.name in own and _description(field):  # without a description it is a label, not a key
            cells = (f"`{field.encode_name}`", _kind(field), _default(field), _description(field))
            yield "| " + " | ".join(cell.replace("|", "\\|") for cell in cells) + " |"
    yield ""


def _description(field: structs.FieldInfo) -> str:
    metadata = getattr(field.type, "__metadata__", ())
    return next((meta.description for meta in metadata if isinstance(meta, Meta) and meta.description), "")


def _kind(field: structs.FieldInfo) -> str:
    kind = plain_type(field)
    if get_origin(kind) is Literal:
        return "one of " + ", ".join(f"`{each}`" for each in get_args(kind) if each)
    if field.name.endswith("_seconds"):
        return "duration"
    if field.name.endswith("_bytes"):
        return "bytes"
    kinds = {bool: "true or false", int: "integer", str: "string", float: "number", tuple[str, ...]: "list of strings"}
    return kinds.get(kind, "block")


def _default(field: structs.FieldInfo) -> str:
    default = field.default
    if default is NODEFAULT or default is None or default == () or isinstance(default, Struct):
        return ""
    if field.name.endswith("_seconds"):
        return f"`{format_duration(default)}`" if default else "`0`"
    return f"`{str(default).lower() if isinstance(default, bool) else default}`" if default != "" else ""


# -- API --


def api_index() -> Iterator[str]:
    """Yield the table of mounts."""
    yield from ["## Mounts", "", "| mount | what it is |", "|---|---|"]
    yield from (f"| [`{mount}`]({page}) | {_summary(engine)} |" for page, mount, engine in MOUNTS)


def api_page(mount: str, engine: type[Engine]) -> Iterator[str]:
    """Yield the page of one mount: a section for each path."""
    yield from [f"# API: {mount}", "", MARKER, _summary(engine), ""]
    yield from [f"The [common rules]({'' if engine is System else '../'}index.md) apply to every path.", ""]
    if engine is System:
        yield from ["The [last section](#where-each-path-works) shows where each path works.", ""]
    for name, same in SAME_METHODS.items():
        if mount == f"auth/{same}":
            yield from [f"`auth/{name}` has the same paths and fields.", ""]
    listed = _listed_fields(mount, list(engine.declarations()))
    by_pattern: dict[str, list[Declaration]] = {}
    for declared in engine.declarations():
        by_pattern.setdefault(declared.pattern, []).append(declared)
    for pattern, declarations in sorted(by_pattern.items()):
        yield from [f"## `{mount}/{pattern}`", ""]
        for declared in declarations:
            yield f"* **{METHODS_OF_OPERATIONS[declared.operation]}**{_notes(declared)}: {declared.summary}"
            yield from (f"    * {line}" for line in _shared(declared, mount, listed))
        yield ""
    if engine is System:
        yield from _places(by_pattern)


def _places(by_pattern: Mapping[str, list[Declaration]]) -> Iterator[str]:
    """Yield the table of where the paths of `sys/` work."""
    yield from ["## Where each path works", "", "| column | with *yes*, the path | otherwise |", "|---|---|---|"]
    yield from (f"| {name} | {meaning} | {otherwise} |" for name, meaning, otherwise in PLACES.values())
    yield from ["", "Paths of other mounts work in every namespace, and have *yes* in no other column.", ""]
    yield from [
        f"| path | methods | {' | '.join(name for name, _, _ in PLACES.values())} |",
        "|---" * (2 + len(PLACES)) + "|",
    ]
    for pattern, declarations in sorted(by_pattern.items()):
        rows: dict[str, list[str]] = {}
        for declared in declarations:
            cells = " | ".join("yes" if place in _in_effect(declared) else "" for place in PLACES)
            rows.setdefault(cells, []).append(METHODS_OF_OPERATIONS[declared.operation])
        yield from (f"| `sys/{pattern}` | {', '.join(methods)} | {cells} |" for cells, methods in rows.items())


def _in_effect(declared: Declaration) -> Works:
    """Add what follows from other options: a sealed node has no role and no state, and some routes have no audit records."""
    if declared.while_sealed:
        return declared.works | Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE | Works.WITH_FAILED_AUDIT
    is_unaudited = Works.WITHOUT_AUDIT in declared.works or (declared.is_local and not declared.authenticated)
    return declared.works | Works.WITH_FAILED_AUDIT if is_unaudited else declared.works


def _summary(engine: type[Engine]) -> str:
    return (engine.__doc__ or "").strip().splitlines()[0]


def _notes(declared: Declaration) -> str:
    notes = [
        note
        for note, holds in (
            ("no token", not declared.authenticated),
            ("any token", declared.is_granted),
            ("sudo", declared.sudo),
            ("while sealed, too", declared.while_sealed),
            ("no token before initialization", bool(declared.before_init)),
            ("this node", declared.is_local),
        )
        if holds
    ]
    return f" ({', '.join(notes)})" if notes else ""


def _listed_fields(mount: str, declarations: Sequence[Declaration]) -> dict[str, set[str]]:
    """Return the long sets of fields, each by the link to the operation with the shortest path that has it."""
    anchors = [_anchor(mount, pattern) for pattern in {each.pattern for each in declarations}]
    listed: dict[str, set[str]] = {}
    for declared in sorted(declarations, key=lambda each: (len(each.pattern), each.operation is Operation.PATCH)):
        fields = set(_fields(declared))
        is_linkable = anchors.count(_anchor(mount, declared.pattern)) == 1
        if is_linkable and len(fields) >= SHARED_FIELDS_MIN and fields not in listed.values():
            listed[_link(mount, declared)] = fields
    return listed


def _shared(declared: Declaration, mount: str, listed: Mapping[str, set[str]]) -> list[str]:
    """Return an operation's fields, with a link instead of the largest set that another operation lists."""
    fields = list(_fields(declared))
    links = [link for link, each in listed.items() if each <= set(fields) and link != _link(mount, declared)]
    if not links:
        return fields
    link = max(links, key=lambda each: len(listed[each]))
    return [f"the fields of {link}", *(line for line in fields if line not in listed[link])]


def _link(mount: str, declared: Declaration) -> str:
    method = METHODS_OF_OPERATIONS[declared.operation]
    return f"[{method} `{mount}/{declared.pattern}`](#{_anchor(mount, declared.pattern)})"


def _anchor(mount: str, pattern: str) -> str:
    return re.sub(r"[^\w-]", "", mount + pattern).lower()


def _fields(declared: Declaration) -> Iterator[str]:
    if declared.fields is None:
        return
    for field in structs.fields(declared.fields):
        description = _description(field)
        yield f"`{field.encode_name}`" + (f": {description}" if description else "")


# -- command line --


def commands() -> Iterator[str]:
    """Yield a section for each command: what its help says, but for the flags that all of them have."""
    yield from ["## Flags of every command that talks to a server", ""]
    yield from _flags([*HTTP_FLAGS, FORMAT])
    for name in sorted(registry.REGISTRY):
        declared = load(name)
        yield from [f"## conclave {name}", "", f"`conclave {declared.usage}`", ""]
        yield from [*_prose(declared.help), ""]
        yield from _flags([flag for flag in declared.flags if flag is not FORMAT])
    yield from ["## For other servers", ""]
    yield "These are for Vault and OpenBao servers. Conclave rejects or ignores them."
    yield ""
    yield "* " + ", ".join(f"`-{name}`" for name in sorted(OTHER_SERVERS_FLAGS))


def _prose(help_text: str) -> Iterator[str]:
    """Yield a help text with its examples, which are indented or begin with a prompt, as code blocks."""
    is_code = False
    for line in help_text.strip().splitlines():
        if line.startswith(("    ", "$ ")) != is_code and line:
            yield "```" if is_code else "```text"
            is_code = not is_code
        yield line.removeprefix("    ") if is_code else line
    if is_code:
        yield "```"


def _flags(flags: Sequence[Flag]) -> Iterator[str]:
    shown = [flag for flag in flags if flag.name not in OTHER_SERVERS_FLAGS]
    for flag in shown:
        value = "" if flag.kind is Kind.BOOLEAN else f"=<{flag.kind.value}>"
        names = ", ".join(f"`-{name}{value}`" for name in (flag.name, *flag.aliases))
        variable = f" (`BAO_{flag.variable}`, `VAULT_{flag.variable}`)" if flag.variable else ""
        yield f"* {names}: {flag.help}{variable}"
    if shown:
        yield ""


# -- metrics --


def metrics() -> Iterator[str]:
    """Yield a section for each metric."""
    for metric in Metrics():
        kind = kind_of(metric)
        unit = f" in {metric.unit}" if isinstance(metric, Summary) else ""
        yield from [f"## `{prometheus_name(metric.name)}`", "", f"{metric.help} *{kind.capitalize()}{unit}*.", ""]


if __name__ == "__main__":
    sys.exit(main())
