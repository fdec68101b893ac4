"""Completes the `seal` blocks from the environment, and checks that they fit together. Pure.

A configuration has at most one enabled seal. During a migration, it also has the old seal, with `disabled = "true"`.

Each key of a block names its environment variables (`_key` in `seals.py`). Those in `overrides` win over the file. Those in
`defaults` count only if the file lacks the key.
"""

from collections.abc import Mapping, Sequence

from msgspec import structs

from conclave.config.seals import SEALS, PluginSeal, Seal
from conclave.config.values import WrongValue, convert, meta_of
from conclave.formats.text import variable


def complete_seals(blocks: Sequence[Seal], environment: Mapping[str, str]) -> tuple[Seal, ...]:
    """Return at most one enabled and one disabled seal, with the values of their variables.

    Raises:
        WrongValue: there are more, a required key is missing, or a variable is invalid.
    """
    seals = list(dict.fromkeys(blocks))  # Equal blocks count as one.
    name, kind = variable(environment, "BAO_SEAL_TYPE", "VAULT_SEAL_TYPE")  # `name` is empty if neither is set.
    # The variable adds a seal of its type, unless the file has an enabled seal, or a disabled one of that type.
    adds_seal = name and all(seal.disabled and seal.type != kind for seal in seals)
    if adds_seal:
        if kind not in SEALS:
            raise WrongValue(f"{name}: {kind!r} is not one of {', '.join(SEALS)}")
        seals.append(SEALS[kind]())
    disabled = [seal for seal in seals if seal.disabled]
    enabled = [seal for seal in seals if not seal.disabled]
    if len(enabled) > 1 or len(disabled) > 1:
        raise WrongValue('there can be one seal, and for a migration one more with disabled = "true"')
    # In a migration between two seals of one type, both read the same variables. These must not turn the old seal into the
    # new one, so they only fill in the keys that the old seal lacks.
    is_same_type = len({seal.type for seal in seals}) < len(seals)
    return tuple(_completed(seal, environment, may_override=not (is_same_type and seal.disabled)) for seal in seals)


def _completed(seal: Seal, environment: Mapping[str, str], *, may_override: bool) -> Seal:
    if isinstance(seal, PluginSeal):  # Its plugin checks its keys.
        return seal
    values = {}
    for field in structs.fields(seal):
        rules = meta_of(field).extra or {}
        is_missing = getattr(seal, field.name) == field.default
        names = (*rules["overrides"], *rules["defaults"]) if is_missing else rules["overrides"]
        name, value = variable(environment, *names)
        if name and (is_missing or may_override):
            try:
                values[field.name] = convert(field, value)
            except WrongValue as error:
                raise WrongValue(f"{name}: {error}") from error
        elif is_missing and rules["is_required"]:
            raise WrongValue(f"{seal!r}: {field.encode_name} is missing; set it, or {rules['overrides'][-1]}")
    return structs.replace(seal, **values)
