"""The rule for writes that replace a role: an omitted field gets its default, unless that would lift a restriction.

A *restriction* is a stored value that allows less than its field's default, such as `allow_localhost=false` or a short
`max_ttl`. In Vault, a script that writes only some other field resets it silently. Here, an omission can remove a permission,
as in Vault, but only a written value can add one. The response names the restrictions that a write keeps, and those that it
empties.

Terraform's provider is the exception. It lifts some restrictions only by omitting them. If they stayed, Terraform would plan
the same change again and again. The provider does not identify itself, so `is_whole_role` recognizes it by the fields that it
sends. But a script, or an older provider that lacks a field, can send the same bytes without meaning to lift anything.
Therefore such a write gets a warning that names the restrictions that it lifts.
"""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from msgspec import Struct, structs

from conclave.sdk.engine import Context


def with_restrictions[S: Struct](
    ctx: Context,
    written: S,
    restrictions: Mapping[str, Any],
    *,
    lifted_if_omitted: Collection[str] = (),
    is_blank_omitted: bool = False,
) -> S:
    """Return the fields of a write with the stored restrictions that it omits. Warn of the kept and the emptied ones.

    Args:
        ctx: the request's context.
        written: the request's decoded fields, which all have defaults.
        restrictions: the stored values of the fields whose defaults can allow more. Those of `ttl` and `max_ttl` count only
            if they are shorter than the lifetimes that would apply instead.
        lifted_if_omitted: the restrictions that this write's client can only lift by omitting them.
        is_blank_omitted: whether an empty string is an omission, because the client sends one for an unset argument.
    """
    # For example, with a stored `max_ttl` of 10m, which is below the mount's limit:
    #
    #   the write                            result   warning
    #   omits it                             10m      it keeps its stored value
    #   omits it, with `lifted_if_omitted`   0        it is lifted
    #   sends 0                              0        it is lifted
    #   sends 1h                             1h       none
    sent = ctx.request.parameters()
    unset = (None, "") if is_blank_omitted else (None,)
    keepable = {name for name in restrictions if sent.get(name) in unset and name not in lifted_if_omitted}
    # `binding` is `restrictions` without a `ttl` or `max_ttl` that restricts nothing.
    binding = _binding(ctx, written, restrictions, keeps_max_ttl="max_ttl" in keepable)

    kept = {name: value for name, value in binding.items() if name in keepable}
    if changed := sorted(name for name, value in kept.items() if value != getattr(written, name)):
        # `advise` adds a warning. Unlike with `warn`, an empty response keeps the status 204.
        ctx.advise(f"these omitted fields keep their stored values: {', '.join(changed)}")
    result = structs.replace(written, **kept)

    # A restriction counts as lifted if it had a value and is now empty, false or 0. That holds only for fields whose default
    # is empty. In the others, the empty value may be the stricter one, as in `allow_localhost=false`.
    defaults = type(written)()
    unlimited_if_empty = [name for name in binding if not getattr(defaults, name)]
    report_lifted(ctx, [name for name in unlimited_if_empty if binding[name] and not getattr(result, name)])
    return result


def _binding(ctx: Context, written: Struct, restrictions: Mapping[str, Any], *, keeps_max_ttl: bool) -> dict[str, Any]:
    """Return the restrictions that restrict something: all of them, except for a `ttl` or `max_ttl` that is too long."""
    # Without a stored lifetime, the mount's applies. For example, if the mount's default is 1h, a stored `ttl` of 10m
    # restricts, but one of 2h does not. Nor does the 10m if the `max_ttl` after this write is 5m.
    binding = {name: value for name, value in restrictions.items() if name not in {"ttl", "max_ttl"}}
    effective_max_ttl = getattr(written, "max_ttl", 0) or ctx.mount.max_lease_ttl_seconds
    stored_max_ttl = restrictions.get("max_ttl", 0)
    if 0 < stored_max_ttl < ctx.mount.max_lease_ttl_seconds:
        binding["max_ttl"] = stored_max_ttl
        if keeps_max_ttl:
            effective_max_ttl = stored_max_ttl
    stored_ttl = restrictions.get("ttl", 0)
    is_shorter_than_default = 0 < stored_ttl < ctx.mount.default_lease_ttl_seconds
    if is_shorter_than_default and stored_ttl <= effective_max_ttl:
        binding["ttl"] = stored_ttl
    return binding


def report_lifted(ctx: Context, names: Collection[str]) -> None:
    """Warn of the restrictions that a write has lifted.

    If the client has sent a value for each of them, an empty response keeps the status 204, as in Vault. If it has lifted one
    by an omission, the response gets a body with the warning, and the status 200.
    """
    if not names:
        return
    text = f"this write has lifted these restrictions: {', '.join(sorted(names))}"
    sent = ctx.request.parameters()
    if all(sent.get(name) is not None for name in names):
        ctx.advise(text)
    else:
        ctx.warn(text)


def is_whole_role(ctx: Context, switches: Iterable[str]) -> bool:
    """Tell whether a write looks like Terraform's: it has all `switches` as JSON booleans, and no null or empty string.

    `switches` are the names of the boolean fields that Terraform's provider always sends.

    The command line sends switches as strings, and hvac sends null or an empty string for each unset argument.
    """
    sent = ctx.request.parameters()
    has_all_switches = all(isinstance(sent.get(name), bool) for name in switches)
    return has_all_switches and not any(value in (None, "") for value in sent.values())


def values_of(stored: Struct, names: Iterable[str]) -> dict[str, Any]:
    """Return some fields of a record by name."""
    return {name: getattr(stored, name) for name in names}
