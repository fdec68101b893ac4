"""Warns that a deletion or a revocation matches nothing. The API reports success for a misspelt name, too.

Before it sends the change, the command looks for the object with *probes*: extra requests that change nothing (`probes.py`).
They use the token's own rights, so they reveal nothing, and work with any server. The change is sent whatever they find.

Each `missing_…` function is a `look` for `probed` or `noting_absence`, once its other arguments are bound. It returns a
sentence if the object is missing, and otherwise "".
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

from conclave.cli.command import Call
from conclave.cli.hints.probes import Probe
from conclave.client.errors import CommandError, Rejected
from conclave.client.spelling import did_you_mean

POLICIES_MAX: Final = 20
"""`unknown_policies` checks only this many names, because each needs a request."""


def may_probe(call: Call, *, has_unlimited_uses: bool | None) -> bool:
    """Tell whether a command may send probes: extra requests that would spend the uses of a token with a use limit.

    `has_unlimited_uses` is None if the server does not tell, as with Vault. Then only a command at a terminal may probe.
    """
    if call.client.settings.show:  # The command only prints its request, as a curl command or a policy.
        return False
    if has_unlimited_uses is None:
        return call.can_prompt
    return has_unlimited_uses


def probed(call: Call, look: Callable[[Probe], str]) -> str:
    """Return what `look` finds; "" if the user wants no advice, if probes are not allowed, or if one fails."""
    if not call.wants_advice:
        return ""
    probe = Probe(call.client.settings)
    with suppress(CommandError):
        # `show` is checked here, too, because reading `probe.has_unlimited_uses` already sends requests.
        if not call.client.settings.show and may_probe(call, has_unlimited_uses=probe.has_unlimited_uses):
            return look(probe)
    return ""


@contextmanager
def noting_absence(call: Call, look: Callable[[Probe], str]) -> Iterator[None]:
    """Run `look` before the enclosed change. If it has found the object missing, warn once the change has succeeded."""
    missing = probed(call, look)
    yield
    if missing:
        call.warn(f"Nothing matched: {missing}")


def missing_mount(table: str, path: str, probe: Probe) -> str:
    """Return a sentence if `table` lacks the path, or else "". The table is `sys/mounts`, `sys/auth` or `sys/audit`."""
    known = probe.client.fetch("GET", table).get("data") or {}
    return "" if f"{path}/" in known else f"{path}/ is not enabled.{did_you_mean(f'{path}/', known)}"


def missing_policy(name: str, probe: Probe) -> str:
    if probe.client.read(f"sys/policies/acl/{name}"):
        return ""
    known = []
    with suppress(Rejected):
        known = probe.names("sys/policies/acl")
    return f'there is no policy "{name}".{did_you_mean(name, known)}'


def missing_entry(path: str, probe: Probe) -> str:
    """Look for a role, a user or the like. A listing may be incomplete, so a read confirms that it is missing."""
    folder, _, name = path.rpartition("/")
    known = probe.names(folder) if folder else []
    if not known or name in known or probe.client.read(path):
        return ""
    return f'{folder}/ has no entry "{name}".{did_you_mean(name, known)}'


def unknown_policies(names: Iterable[str], probe: Probe) -> str:
    """Return a warning for each policy that a role, a user or a group has got, but that does not exist."""
    normalized = {name.strip().lower() for name in names}
    custom_policies = sorted(normalized - {"", "default", "root"})
    warnings = []
    for name in custom_policies[:POLICIES_MAX]:
        missing = missing_policy(name, probe)
        if missing:
            warnings.append(f"Warning: {missing}")
    return "\n".join(warnings)


def missing_lease(lease_id: str, probe: Probe) -> str:
    is_unknown = _is_unknown(probe, "sys/leases/lookup", {"lease_id": lease_id})
    return "there is no such lease. For all leases below a path, add -prefix." if is_unknown else ""


def missing_leases(prefix: str, probe: Probe) -> str:
    """Return a sentence if no lease has this prefix, or else "". A prefix can also be the whole id of a lease."""
    if probe.names(f"sys/leases/lookup/{prefix.strip('/')}/"):
        return ""
    return "there is no lease with this prefix." if missing_lease(prefix, probe) else ""


def missing_token(token: str, probe: Probe) -> str:
    is_unknown = _is_unknown(probe, "auth/token/lookup", {"token": token})
    return "there is no such token. For an accessor, add -accessor." if is_unknown else ""


def _is_unknown(probe: Probe, path: str, body: dict[str, str]) -> bool:
    try:
        probe.client.request("PUT", path, body=body)
    except Rejected as error:
        return error.cause.endswith(("invalid lease", "bad token"))
    return False
