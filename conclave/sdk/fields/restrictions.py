"""The rule for writes that replace a role: an omitted field gets its default, unless that would lift a restriction.

So an omission can remove a permission, as in Vault, but only a written value can add one. The response names the restrictions
that a write keeps, and those that it empties.

Terraform's provider is the exception. It lifts some restrictions only by omitting them, and its plan would never become empty
if they stayed. It does not identify itself, so `is_whole_role` judges by the fields. An older provider that lacks a field, or
a script, can send the same bytes. Therefore such a write gets a warning for what it lifts.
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
    """Return the fields of a write with the stored restrictions that it omits. Name the kept and the emptied ones.

    Args:
        ctx: the request's context.
        written: its fields, which all have defaults.
        restrictions: the stored values of the fields whose defaults can allow more. Those of `ttl` and `max_ttl` count only
            if they are shorter than the lifetimes that would apply instead.
        lifted_if_omitted: the restrictions that this write's client can only lift by omitting them.
        is_blank_omitted: whether an empty string is an omission, because the client sends one for an unset argument.
    """
    sent = ctx.request.parameters()
    unset = (None, "") if is_blank_omitted else (None,)
    keepable = {name for name in restrictions if sent.get(name) in unset and name not in lifted_if_omitted}
    binding = _binding(ctx, written, restrictions, keeps_max_ttl="max_ttl" in keepable)

    kept = {name: value for name, value in binding.items() if name in keepable}
    if changed := sorted(name for name, value in kept.items() if value != getattr(written, name)):
        ctx.advise(f"these omitted fields keep their stored values: {', '.join(changed)}")
    result = structs.replace(written, **kept)

    # Where the default is not empty, an empty value may be the stricter one, as in `allow_localhost=false`.
    defaults = type(written)()
    unlimited_if_empty = [name for name in binding if not getattr(defaults, name)]
    report_lifted(ctx, [name for name in unlimited_if_empty if binding[name] and not getattr(result, name)])
    return result


def _binding(ctx: Context, written: Struct, restrictions: Mapping[str, Any], *, keeps_max_ttl: bool) -> dict[str, Any]:
    """Return the restrictions without the lifetimes that are no shorter than those that would apply instead."""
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
    """Name the restrictions that a write has lifted. If it has a value for each, the response keeps Vault's status."""
    if not names:
        return
    text = f"this write has lifted these restrictions: {', '.join(sorted(names))}"
    sent = ctx.request.parameters()
    if all(sent.get(name) is not None for name in names):
        ctx.advise(text)
    else:
        ctx.warn(text)


def is_whole_role(ctx: Context, switches: Iterable[str]) -> bool:
    """Tell whether a write has the shape of Terraform's: all these switches as JSON booleans, and no unset field.

    The command line sends switches as strings, and hvac sends null or an empty string for each unset argument.
    """
    sent = ctx.request.parameters()
    has_all_switches = all(isinstance(sent.get(name), bool) for name in switches)
    return has_all_switches and not any(value in (None, "") for value in sent.values())


def values_of(stored: Struct, names: Iterable[str]) -> dict[str, Any]:
    """Return some fields of a record by name."""
    return {name: getattr(stored, name) for name in names}
