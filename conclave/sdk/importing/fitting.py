"""Finds the settings for which Conclave rejects an object, and lowers or omits only those.

An object from Vault or OpenBao, such as a role, may have a setting that Conclave does not accept. Its import should then lose
only that setting, and not the whole object.

This module does not know Conclave's rules. It guesses single changes from the text of the rejection, and tries them. It keeps
a change if the rejection disappears, or if another one takes its place, which it then works on in the same way.
"""

import re
from collections.abc import Callable, Container, Iterator, Mapping
from typing import Any, Final, NamedTuple

ATTEMPTS_MAX: Final = 64
_LIMIT: Final = re.compile(r"(?:at most|<=|between -?\d+ and|from -?\d+ to) (\d+)")
"""Finds an upper limit in a rejection, such as the 10 of "must be between 1 and 10"."""


class Fitted(NamedTuple):
    """Accepted settings with a sentence about each change; or the original ones with their `rejection`."""

    settings: dict[str, Any]
    changes: list[str]
    rejection: str = ""


def fitted(settings: Mapping[str, Any], attempt: Callable[[dict[str, Any]], str], optional: Container[str]) -> Fitted:
    """Change settings until an attempt succeeds.

    Args:
        settings: by their names in the API.
        attempt: checks or writes settings, and returns why they are rejected; "" if they are not.
        optional: the names that may be omitted. Omitting one must be safe: the object must then grant no more access than
            if it were not imported at all.
    """
    current = dict(settings)
    changes = list[str]()
    first_rejection = rejection = attempt(current)
    trials = _trials(current, rejection, optional)
    for _ in range(ATTEMPTS_MAX):
        if not rejection or (trial := next(trials, None)) is None:
            break
        if (result := attempt(trial.settings)) != rejection:
            current = trial.settings
            rejection = result
            changes += trial.changes
            trials = _trials(current, rejection, optional)
    if rejection:
        return Fitted(dict(settings), changes=[], rejection=first_rejection)
    return Fitted(current, changes)


def _trials(settings: dict[str, Any], rejection: str, optional: Container[str]) -> Iterator[Fitted]:
    """Yield the settings with one change each, the likeliest first: lowered numbers, and then omitted settings."""
    # A rejection often has only the last words of a name, so two of them suffice: "max ttl" names `token_max_ttl`.
    words = rejection.lower().replace(" ", "_")
    named = [name for name in settings if "_".join(name.split("_")[-2:]) in words]
    for limit in map(int, _LIMIT.findall(rejection)):
        for name in named:
            if type(settings[name]) is int and settings[name] > limit > 0:
                yield Fitted(
                    settings | {name: limit}, [f"Its {name} is lowered to {limit}, which is Conclave's limit."]
                )
    # The settings that the rejection names come first. Within both groups, booleans come last.
    for name in sorted(settings, key=lambda name: (name not in named, isinstance(settings[name], bool))):
        if name in optional and settings[name]:
            rest = {other: value for other, value in settings.items() if other != name}
            yield Fitted(
                rest, [f"Conclave rejects its {name}, so the default applies instead; its other settings stay."]
            )
