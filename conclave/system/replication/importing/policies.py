"""Imports the policies and password policies of one namespace from a snapshot of Vault or OpenBao.

A policy is never left out, and neither is a rule: it may deny something, or shadow a wider rule. A rule that Conclave cannot
enforce denies its path instead.

`namespace.source` has the snapshot's records. Each is imported within `namespace.item`, which swallows the error of an
invalid record, undoes its writes, and names it in the import's report. An *obstacle* is an object of this cluster that is
in the way of an imported one. Any obstacle makes the whole import fail.
"""

import json
import re
from collections.abc import Iterable
from typing import Final

import msgspec

from conclave.core.grants import former
from conclave.core.policy import passwords
from conclave.core.policy.language import (
    PARSED_AT_ONCE_MAX,
    InvalidPolicy,
    check_size,
    pack_rules,
    parse_policy,
    parse_rule,
    rules_of,
)
from conclave.core.policy.rules import EXPIRES_NS_MAX, Policy
from conclave.core.policy.store import CEILING, RESERVED, PolicyStore, StoredPolicy
from conclave.core.routing.mounts import SYSTEM_PATH, MountTable
from conclave.core.state.view import AREA_MOUNTS
from conclave.formats import hcl
from conclave.importing.context import NamespaceImport
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.bodies import VALUE_BYTES_MAX
from conclave.sdk.importing import Record
from conclave.sdk.names import DEFAULT, ROOT
from conclave.system.replication.importing.target import Obstacles

POLICIES: Final = "sys/policy/"
PASSWORD_POLICIES: Final = "sys/password_policy/"  # noqa: S105  (no password: a path)

_VAULTS_OWN: Final = RESERVED | {"control-group"}
"""The built-in policies of Vault that are not imported."""
_REWRITE: Final = "write the policy again in a form that Conclave accepts"
_HEADING: Final = "# Changed by the import: rules that Conclave cannot enforce deny their paths.\n"
_LABEL: Final = re.compile(
    r"""
    (?: "(?P<quoted> [^"\n]* )"
      | \b path [ \t]+ (?P<bare> [\w.-]+ )
    )
    (?: [\s:=\[]                    # Before the brace may come white space, signs,
      | (?: \# | // ) .{0,500} \n   # comments to the end of the line,
      | /\* [^*]{0,500} \*/         # and comments in blocks.
    )*
    \{
    """,
    re.VERBOSE,
)
"""Finds the paths in a document that cannot be parsed: `path "a/*" {`, `path a {`, and JSON's `"a/*": {`."""
_WILDCARD: Final = re.compile(r"\+|\{\{|\}\}")


def import_policies(namespace: NamespaceImport, obstacles: Obstacles) -> None:
    """Import the policies, and report those that only the cluster has."""
    store = PolicyStore.of(namespace.view, with_expired=True)
    report = namespace.run.report
    built_in = RESERVED if namespace.run.header.product == "openbao" else _VAULTS_OWN
    for name in sorted(store.names()):
        if name not in (ROOT, DEFAULT, CEILING) and namespace.source.get(POLICIES + name) is None:
            text = (
                "only this cluster has this policy; imported tokens, roles and identities that name it get its rights"
            )
            report.note(_path_of(namespace, name), text, "check that none does, or rename the policy")
    for name, record in namespace.source.records(POLICIES):
        if name in built_in:
            continue
        with namespace.item(f"sys/policies/acl/{name}", "policies", record):
            policy = _policy_of(namespace, name, record)
            existing = store.read(name)
            if existing is not None and (existing.text, existing.expires_ns) != (policy.text, policy.expires_ns):
                # Every namespace starts with `default` and `default-ceiling`, at version 1. So those two are no obstacle.
                if name not in (DEFAULT, CEILING):
                    obstacles.add(f"the policy {name}")
                elif existing.version > 1:
                    text = "it replaces this cluster's changed policy, also for this cluster's tokens"
                    report.note(_path_of(namespace, name), text, "repeat the changes that you still need")
            store.put(policy)
            former.note_stored(namespace.view, policy)  # It may be a grant in the form of release 0.6.0.
        stored = store.read(name)
        if stored is None:
            # The import of this policy has failed, and the report says so. Without its denials, its tokens could do more than
            # before. So a policy that denies everything takes its place.
            store.put(StoredPolicy(name, _HEADING + _denial("*"), version=1, modified_ns=namespace.view.wall_ns))
        else:
            _check_rules(namespace, _path_of(namespace, name), stored.parsed)


def _check_rules(namespace: NamespaceImport, path: str, policy: Policy) -> None:
    for warning in policy.warnings():
        namespace.run.report.note(path, warning, "check that the policy does what you need")


def _path_of(namespace: NamespaceImport, name: str) -> str:
    return f"{namespace.path}sys/policies/acl/{name}"


def _policy_of(namespace: NamespaceImport, name: str, record: Record) -> StoredPolicy:
    report = namespace.run.report
    path = _path_of(namespace, name)
    record.ignore("Version", "Templated")  # the record's format, and a property of the text
    text, problems = enforceable(record.text("Raw"))
    for problem in problems:
        report.skip(path, problem, _REWRITE)
    rules = rules_of(text)
    packed_rules = pack_rules(text, rules)
    try:
        check_size(rules, packed_rules)
    except InvalidRequest as error:
        report.note(path, f"it applies, but a write would be rejected: {error}", "split it before you change it")
    # Both flags are always read, because the report names each field that was not read as unknown.
    allows_wildcards = record.flag("AllowWildcardsInIdentityTemplates")
    allows_slashes = record.flag("AllowSlashesInIdentityTemplates")
    if allows_wildcards or allows_slashes:
        denied = "Conclave denies the requests of an entity whose value in a template has a slash or a wildcard"
        report.note(path, denied, "give such entities policies without templates")
    version = 1 if record.get("DataVersion") is None else record.integer("DataVersion")
    modified_ns = record.time_ns("Modified") or namespace.view.wall_ns
    expires_ns = min(namespace.view.from_wall(record.time_ns("Expiration")), EXPIRES_NS_MAX)
    return StoredPolicy(
        name,
        text,
        version,
        modified_ns,
        cas_required=record.flag("CASRequired"),
        expires_ns=expires_ns,
        packed_rules=packed_rules,
        granted_ns=namespace.view.now_ns if expires_ns else 0,
    )


def enforceable(text: str) -> tuple[str, list[str]]:
    """Return a valid document that grants no more than this one, and a sentence about each change.

    A valid document stays as it is. Otherwise, each invalid rule becomes a denial. If that does not make it valid, each path
    that a regular expression finds in the text is denied; without any, everything is.
    """
    try:
        _check(text)
    except InvalidPolicy:
        pass
    else:
        return text, []
    try:
        changed, problems = _with_denials(text)
        _check(changed)
    except (hcl.HclError, InvalidPolicy) as error:
        labels = (_unescaped(quoted) or bare for quoted, bare in _LABEL.findall(text))
        paths = dict.fromkeys(path for path in labels if path != "path")  # In JSON, `"path": {` encloses the rules.
        problem = f"Conclave cannot read it ({error.problem}), so it denies all its paths"
        return _HEADING + "".join(map(_denial, paths or ["*"])), [problem]
    return changed, problems


def _unescaped(label: str) -> str:
    """Return the path in a quoted label; for an unknown escape, a pattern for everything with the same start."""
    try:
        return msgspec.json.decode(f'"{label}"', type=str)
    except ValueError:
        return label.partition("\\")[0] + "*"


def _check(text: str) -> None:
    if len(text.encode()) > VALUE_BYTES_MAX:
        problem = f"it has more than {VALUE_BYTES_MAX} bytes"
        raise InvalidPolicy(problem, problem, 1)
    parse_policy("", text)


def _with_denials(text: str) -> tuple[str, list[str]]:
    """Write a document anew, with a denial for each invalid rule. Also return a sentence about each such rule."""
    body = hcl.parse(text, allows_colons=True).body
    rules = []
    problems = []
    for block in body.blocks("path"):
        path = block.labels[0]
        try:
            parse_rule(block)
        except InvalidPolicy as error:
            problems.append(f"its rule for {_quoted(path)} is replaced by a denial: {error.problem}")
            rules.append(_denial(path))
        else:
            rules.append(f"path {_quoted(path)} {_written(block.value)}\n")
    others = [item for item in body.items if item.key != "path"]  # so that `_check` sees unknown keys
    return _HEADING + "".join([*rules, *_lines(others, "")]), problems


def _denial(path: str) -> str:
    """Return a rule that denies a path; for an invalid path, everything with the same start."""
    try:
        parse_rule(hcl.Item("path", (path,), hcl.Object((), 1), 1))  # This tries the rule `path "…" {}`, in line 1.
    except InvalidPolicy:
        path = _WILDCARD.split(path)[0] + "*"
    return f'path {_quoted(path)} {{ capabilities = ["deny"] }}\n'


def _written(value: hcl.Value, indent: str = "") -> str:
    """Return a value in HCL."""
    if isinstance(value, hcl.Object):
        return f"{{\n{''.join(_lines(value.items, indent + '  '))}{indent}}}"
    if isinstance(value, list):
        return f"[{', '.join(_written(each, indent) for each in value)}]"
    return _quoted(value) if isinstance(value, str) else json.dumps(value)


def _lines(items: Iterable[hcl.Item], indent: str) -> Iterable[str]:
    for item in items:
        value = _written(item.value, indent)
        if item.labels:
            labels = " ".join(map(_quoted, item.labels))
            yield f"{indent}{_quoted(item.key)} {labels} {value}\n"
        else:
            is_bare_word = item.key.isascii() and item.key.isidentifier()
            key = item.key if is_bare_word else _quoted(item.key)
            yield f"{indent}{key} = {value}\n"


def _quoted(text: str) -> str:
    # In HCL, `${` starts an interpolation, and the parser would look for its closing brace. So that `$` is escaped.
    return json.dumps(text, ensure_ascii=False).replace("${", "\\u0024{")


def import_password_policies(namespace: NamespaceImport, obstacles: Obstacles) -> None:
    system = MountTable(namespace.view.area(AREA_MOUNTS)).at(SYSTEM_PATH)
    assert system is not None, "sys/ is always mounted"
    storage = namespace.view.mount_storage(system.uuid)
    for name, record in namespace.source.records(PASSWORD_POLICIES):
        with namespace.item(f"sys/policies/password/{name}", "password_policies", record):
            text = record.text("policy")
            existing = passwords.stored_policy(storage, name)
            if existing is not None and existing.text != text:
                obstacles.add(f"the password policy {name}")
            parsed = passwords.parse_password_policy(text)
            source = record.text("entropy_source")
            if source not in ("", "platform"):
                path = f"{namespace.path}sys/policies/password/{name}"
                namespace.run.report.note(path, "its randomness comes from the operating system, not from the seal")
                source = ""
            # A text that is too long to parse on the event loop is stored together with its parsed form.
            stored = passwords.StoredPasswordPolicy(text, source, parsed if len(text) > PARSED_AT_ONCE_MAX else None)
            storage.put(f"{passwords.DIRECTORY}/{name}", stored)
