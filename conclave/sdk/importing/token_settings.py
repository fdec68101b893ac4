"""Reads the settings for tokens from a role or user that is imported from Vault or OpenBao.

Such a record has the `token_…` fields, such as `token_max_ttl`. Many auth methods also store an *older* field with the same
meaning, such as `max_ttl`, each under a name of its own.
"""

from typing import Any, Final

from msgspec import structs

from conclave.sdk.auth import token_fields
from conclave.sdk.auth.token_fields import TokenFields
from conclave.sdk.engine import TokenParameters
from conclave.sdk.importing.record import Record

_TOKEN_TYPES: Final = ("default", "service", "batch", "default-service", "default-batch")
"""A stored `token_type` is a position in this list."""
_GETTERS: Final = {
    "policies": Record.texts,
    "bound_cidrs": Record.texts,
    "num_uses": Record.integer,
    "ttl": Record.seconds,
    "max_ttl": Record.seconds,
    "period": Record.seconds,
}
"""For each field that has an older name: that name, and the method that reads its value."""


def token_parameters(record: Record, **older: str) -> TokenParameters:
    """Return a record's settings for tokens. An older field counts if the newer one is empty.

    Args:
        record: a role, a user or a configuration.
        older: the stored name of each older field that the record has, by its name in the API: `max_ttl="MaxTTL"`.

    Raises:
        InvalidRequest: Conclave cannot issue such tokens.
    """
    older_values: dict[str, Any] = {}
    for name, stored_name in older.items():
        if value := _GETTERS[name](record, stored_name):
            older_values[name] = value
    values: dict[str, Any] = {
        name: getter(record, f"token_{name}") or older_values.get(name) for name, getter in _GETTERS.items()
    }
    fields = TokenFields(
        token_policies=values["policies"],
        token_bound_cidrs=values["bound_cidrs"],
        token_num_uses=values["num_uses"],
        token_explicit_max_ttl=record.seconds("token_explicit_max_ttl"),
        token_no_default_policy=record.flag("token_no_default_policy"),
        token_strictly_bind_ip=record.flag("token_strictly_bind_ip"),
        alias_metadata=record.text_map("alias_metadata"),
    )
    # The lifetimes bypass the checks of `merged`: the source accepts a `ttl` above `max_ttl`, and each login limits it.
    return structs.replace(
        token_fields.merged(TokenParameters(type=token_type(record)), fields),
        ttl_seconds=values["ttl"] or 0,
        max_ttl_seconds=values["max_ttl"] or 0,
        period_seconds=values["period"] or 0,
        # A read shows these fields under their older names, too. `token_fields` has no older name for `token_num_uses`.
        older_names=sorted(older_values.keys() - {"num_uses"}),
    )


def token_type(record: Record) -> str:
    """Return the API's name of a record's `token_type`; empty for the default. Before Vault 1.2 it was stored as a name."""
    stored = record.get("token_type")
    number = _TOKEN_TYPES.index(stored) if stored and isinstance(stored, str) else stored
    return _TOKEN_TYPES[number] if number else ""
