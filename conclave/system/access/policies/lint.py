"""Warnings about a policy that is valid, but probably does not do what its author means. Pure.

There are two main kinds. A rule or a capability may match no request, as `secret/db` in a kv-v2 mount, where the path is
`secret/data/db`. Or a control group, which makes requests wait for approvals, may have a gap: it guards `update`, but not
`patch`. Such a rule is never rejected: for example, its mount may be enabled later.

The *literal start* of a rule is its path up to the first wildcard or template: `secret/data/` of `secret/data/+/db`. It
decides the rule's namespace and mount. A rule is *open* (`is_open`) if its path goes on after that start.
"""

from collections.abc import Callable, Container, Iterator
from itertools import islice
from typing import Final, NamedTuple, Protocol

from conclave.core.policy.control_groups import ControlGroup
from conclave.core.policy.rules import WARNINGS_MAX, Policy, Rule
from conclave.core.routing.router import Router
from conclave.sdk.engine import Operation

KV_V2_DIRECTORIES: Final = {
    "config": ("read", "update"),
    "data": ("read", "update", "patch", "delete"),
    "delete": ("update",),
    "destroy": ("update",),
    "detailed-metadata": ("list", "scan"),
    "metadata": ("read", "update", "patch", "delete", "list", "scan"),
    "rotate": ("update",),
    "subkeys": ("read",),
    "undelete": ("update",),
}
"""The first segments of all paths in a kv-v2 mount, with the operations below each."""
_KV_ENGINES: Final = ("cubbyhole", "kv", "kv-v2")
_LISTINGS: Final = frozenset({"list", "scan"})
_ON_SECRETS: Final = frozenset({"create", "read", "update", "patch", "delete"})
"""In a kv mount, these need the name of a secret, which never ends in a slash."""
_ALTERNATIVES: Final = {
    "create": ("update", "recover"),  # On many paths, every write counts as an update.
    "update": ("patch", "recover"),
    "patch": ("update", "recover"),
    "list": ("scan",),
    "scan": ("list",),
}
"""For a capability, the other ones that can have the same effect."""
_DEPTH_MAX: Final = 32
"""The most folders above a path in which `_is_covered` looks for a rule; each costs a copy of the path."""
_API_PREFIX: Final = "v1/"
_HALF_A_SUBSCRIPTION: Final = 'grants no events: that needs both the capability "subscribe" and subscribe_event_types'


class Below(Protocol):
    """Finds the namespace of a rule: the policy's own, or one below it with whose path the rule begins."""

    def __call__(self, start: str, /, *, is_open: bool) -> tuple[Router, str] | None:
        """Return its router, and the rule's literal start within it; None if a wildcard may match further namespaces."""


class Finding(NamedTuple):
    """A warning about the rule that starts at a line."""

    line: int
    message: str


class _KvRule(NamedTuple):
    """A rule within a kv mount. Its path is `mount_path`, then `directory` with a slash if there is one, then `name`."""

    rule: Rule
    mount_path: str
    directory: str  # one of `KV_V2_DIRECTORIES`; empty for a wildcard, and in a mount without versions
    name: str


def warnings_for(
    policy: Policy,
    router: Router,
    below: Below | None = None,
    *,
    needs_mounts: bool,
    has_group: Callable[[str], bool] | None = None,
    is_full: bool = True,
) -> Iterator[list[Finding]]:
    """Yield one list of warnings for each rule.

    Args:
        router: has the mounts of the policy's namespace.
        below: finds the namespace of each rule; with None, all rules are in the policy's namespace.
        needs_mounts: whether to warn of a rule at whose path nothing is mounted.
        has_group: tells whether a group of approvers exists; with None, missing groups give no warning.
        is_full: whether to warn of a `list` without effect even if its rule has other capabilities, too. Most published
            policies have such a rule, as with `read` and `list` on `secret/data/*`.
    """
    listed = {rule.path for rule in policy.rules if not _LISTINGS.isdisjoint(rule.capabilities)}

    def found(rule: Rule) -> Iterator[str]:
        if surprise := _surprise(rule.path):
            yield surprise
        yield from (f"may not do what it says: {each}" for each in rule.warnings())
        if _is_half_a_subscription(rule):
            yield _HALF_A_SUBSCRIPTION
        yield from _gaps(rule, has_group)
        literal = _literal_start(rule.path)
        is_open = literal != rule.path
        place = (router, literal) if below is None else below(literal, is_open=is_open)
        if place is None:
            return
        # A rule may begin with the path of a child namespace. `within` is its literal start without that path: for the
        # rule `team/secret/data/*` and the namespace `team/`, it is `secret/data/`.
        rule_router, within = place
        if is_open and any(rule_router.starting_with(within, after=within)):
            return  # The wildcard can match the rest of a mount's path.
        if cause := _why_unmatched(rule, rule_router, within, needs_mounts=needs_mounts):
            yield f"matches no request: {cause}"
        elif kv_rule := _in_kv_mount(rule, rule_router, within):
            yield from _kv_mistakes(kv_rule, listed, is_full=is_full)

    for rule in policy.rules:
        yield [Finding(rule.line, f'path "{rule.path}" {each}') for each in islice(found(rule), WARNINGS_MAX)]


def _is_half_a_subscription(rule: Rule) -> bool:
    if "deny" in rule.capabilities:
        return False
    has_capability = "subscribe" in rule.capabilities
    has_event_types = bool(rule.event_types)
    return has_capability != has_event_types


def _gaps(rule: Rule, has_group: Callable[[str], bool] | None) -> Iterator[str]:
    """Name the ways in which a control group does not do what its author probably means."""
    if rule.control_group is None or "deny" in rule.capabilities:
        return
    yield from _unguarded(rule.capabilities, rule.control_group)
    if has_group is None:
        return
    for name in dict.fromkeys(name for factor in rule.control_group.factors for name in factor.group_names):
        if not has_group(name):
            yield f"needs approvals from the group {name!r}, which does not exist"


def _unguarded(capabilities: frozenset[str], control_group: ControlGroup) -> Iterator[str]:
    guarded = {str(each) for each in Operation if control_group.of(each)}
    if capabilities and guarded.isdisjoint(capabilities):
        yield "needs no approval for any of its capabilities; check controlled_capabilities"
    unguarded = capabilities - guarded
    guarded_equivalents: dict[str, str] = {}  # for a capability, a guarded one that it can replace
    for capability, alternatives in _ALTERNATIVES.items():
        if capability in guarded:
            for alternative in alternatives:
                guarded_equivalents[alternative] = capability
    for alternative, capability in guarded_equivalents.items():
        if alternative in unguarded:
            yield f'needs an approval for "{capability}", but not for "{alternative}", which can do the same'


def _surprise(pattern: str) -> str:
    """Return a warning about a character that is matched literally, which the author hardly means; "" if there is none."""
    if not pattern.isprintable():
        code = next(ord(character) for character in pattern if not character.isprintable())
        return f"contains the invisible character U+{code:04X}"
    if "*" in pattern[:-1]:
        return 'has a "*" before its end, where it is no wildcard; "+" matches one segment'
    return ""


def _why_unmatched(rule: Rule, router: Router, within: str, *, needs_mounts: bool) -> str:
    # Return why no request can match the rule's path; "" if there is nothing to warn of.
    literal = _literal_start(rule.path)
    is_open = literal != rule.path
    location = router.locate(within)
    if location.mount is None:
        if rule.path.startswith(_API_PREFIX):
            return f'policies leave out "/v1/"; write "{rule.path.removeprefix(_API_PREFIX)}"'
        return "nothing is mounted there" if needs_mounts else ""
    if location.mount.engine_key != "kv-v2" or may_be_kv_path(location.relative_path, is_open=is_open):
        return ""
    namespace_path = literal.removesuffix(within)
    mount_path = namespace_path + location.mount.path
    directory = "metadata" if rule.capabilities <= _LISTINGS else "data"
    advised = f"{mount_path}{directory}/{rule.path[len(mount_path) :]}"
    if directory == "data" and advised.endswith("/"):
        advised += "*"
    return f'{mount_path} is a kv-v2 mount; write "{advised}"'


def _in_kv_mount(rule: Rule, router: Router, within: str) -> _KvRule | None:
    """Split the path of a rule; None unless it is within a kv mount."""
    mount = router.locate(within).mount
    if mount is None or mount.engine_key not in _KV_ENGINES or not within.startswith(mount.path):
        return None
    mount_path = _literal_start(rule.path).removesuffix(within) + mount.path
    below = rule.path.removeprefix(mount_path)
    directory, slash, name = below.partition("/")
    if mount.engine_key == "kv-v2" and slash and directory in KV_V2_DIRECTORIES:
        return _KvRule(rule, mount_path, directory, name)
    return _KvRule(rule, mount_path, "", below)


def _kv_mistakes(kv: _KvRule, listed: Container[str], *, is_full: bool) -> Iterator[str]:
    """Name the capabilities that have no effect. `listed` has the paths of the policy's rules that permit listings."""
    path = kv.rule.path
    capabilities = kv.rule.capabilities
    # `operations` is empty if the rule names no directory of kv-v2. Then any operation may match.
    operations = KV_V2_DIRECTORIES.get(kv.directory, ())
    has_listings = not operations or "list" in operations
    is_denial = "deny" in capabilities
    # A path that ends in a slash matches only listings. So it is a mistake if the rule is meant for the folder's secrets:
    #
    #   deny on secret/metadata/app/   correct: it denies the listing
    #   deny on secret/data/app/       a mistake: `data/` has no listings
    #   list on secret/metadata/app/   correct
    #   read on secret/metadata/app/   a mistake: `read` is a capability for secrets
    is_about_secrets = not has_listings if is_denial else not _ON_SECRETS.isdisjoint(capabilities)
    if path.endswith("/") and is_about_secrets:
        yield f'covers no secret, because it names only a folder; write "{path}*"'
    if is_denial or not operations:
        return
    if not has_listings:
        yield from _idle_listing(kv, listed, is_full=is_full)
    wanted = capabilities & _ON_SECRETS
    # `KV_V2_DIRECTORIES` does not list "create". It counts wherever "update" does.
    can_create = "create" in wanted and "update" in operations
    if wanted and capabilities.isdisjoint(operations) and not can_create:
        yield f'grants no request: {kv.mount_path}{kv.directory}/ needs "{operations[0]}"'


def _idle_listing(kv: _KvRule, listed: Container[str], *, is_full: bool) -> Iterator[str]:
    """Name a listing in a directory that has none, unless another rule permits the listing that is meant."""
    capabilities = kv.rule.capabilities
    listings = capabilities & _LISTINGS
    if not listings or "subscribe" in capabilities:  # Vault needs `list` for events, at the path of a secret's data.
        return
    if not is_full and capabilities != listings:
        return
    metadata_path = f"{kv.mount_path}metadata/{kv.name}"
    if not _is_covered(metadata_path, listed):
        yield f'grants no listing: a kv-v2 mount lists below metadata/; give "{min(listings)}" on "{metadata_path}"'


def _is_covered(path: str, patterns: Container[str]) -> bool:
    """Tell whether there is a rule for a path, for its folder, or for everything in a folder above it."""
    segments = path.split("/")
    depth = min(len(segments), _DEPTH_MAX)
    folders = ["/".join([*segments[:count], ""]) for count in range(depth)]  # for "a/b/c": "", "a/" and "a/b/"
    if path in patterns or folders[-1] in patterns:
        return True
    return any(f"{each}*" in patterns for each in folders)


def _literal_start(pattern: str) -> str:
    """Return the part of a pattern before its first wildcard or template."""
    literal = pattern.partition("{{")[0].removesuffix("*")
    # "+" is a wildcard only as a whole segment. Because of the added first slash, `plus` is the index of "+" in `literal`.
    plus = f"/{literal}/".find("/+/")
    return literal if plus < 0 else literal[:plus]


def may_be_kv_path(start: str, *, is_open: bool) -> bool:
    """Whether a kv-v2 mount has this path; with `is_open`, a path that starts like this."""
    first, slash, _ = start.partition("/")
    if is_open and not slash:
        return any(directory.startswith(first) for directory in KV_V2_DIRECTORIES)
    return first in KV_V2_DIRECTORIES
