"""Fits a secret into Conclave's limits before its first write, so that one version or setting does not fail it. Pure.

A secret from another server may have more or larger versions than Conclave stores. Those parts are left out and reported,
and the rest is copied.

The client is also shipped as a single file without the engines, so it cannot import the kv engine's limits. They are
repeated here; a test compares them with the engine's.
"""

import json
from dataclasses import replace
from typing import Any, Final

from conclave.copying.kv.model import Secret, Version
from conclave.copying.outcome import Outcome
from conclave.formats.documents.json_text import Literal, compact_json
from conclave.formats.typed_json import Raw

VALUE_BYTES_MAX: Final = 1 << 20
"""Of a version's data as compact JSON."""
SENT_BYTES_MAX: Final = 4 * VALUE_BYTES_MAX
"""Of that data as it is sent, with its escapes and indentation."""
DEPTH_MAX: Final = 128
VERSIONS_MAX: Final = 4096
CUSTOM_KEYS_MAX: Final = 64
CUSTOM_KEY_CHARACTERS_MAX: Final = 128
CUSTOM_VALUE_CHARACTERS_MAX: Final = 512
TOO_LARGE: Final = f"more than {VALUE_BYTES_MAX >> 20} MiB, or is nested too deeply"


def is_storable(data: Raw) -> bool:
    """Tell whether the JSON text of a version is within the limits of size and depth."""
    if len(data) > SENT_BYTES_MAX:
        return False
    try:
        # `Literal` keeps the text of each number, so that the measured size is the stored one.
        value = json.loads(data or b"{}", parse_int=Literal, parse_float=Literal)
        return _depth(value) <= DEPTH_MAX and len(compact_json(value).encode()) <= VALUE_BYTES_MAX
    except ValueError, RecursionError:
        return False


def _depth(value: Any) -> int:
    if not isinstance(value, dict | list):
        return 0
    children = value.values() if isinstance(value, dict) else value
    return 1 + max(map(_depth, children), default=0)


def fitted_history(secret: Secret, outcome: Outcome) -> Secret:
    """Return a versioned secret without the older versions and the metadata that Conclave would reject.

    Each omission is reported to `outcome`. The newest version always stays as it is, even if it is too large.
    """
    assert secret.metadata is not None, "it is versioned"
    versions = secret.versions[-VERSIONS_MAX:]
    if len(versions) < len(secret.versions):
        reason = f"Its versions below {versions[0].version} are left out, because Conclave keeps {VERSIONS_MAX}."
        outcome.skip(reason, "Keep an export of them, or import a snapshot instead.")
    for index, each in enumerate(versions[:-1]):
        if not is_storable(each.data):
            outcome.skip(f"Version {each.version} is destroyed, because it has {TOO_LARGE}.", "Keep an export of it.")
            versions[index] = Version(each.version, destroyed=True)
    metadata = replace(secret.metadata, custom_metadata=_valid_entries(secret.metadata.custom_metadata, outcome))
    return replace(secret, metadata=metadata, versions=versions)


def _valid_entries(custom: dict[str, str], outcome: Outcome) -> dict[str, str]:
    kept: dict[str, str] = {}
    for key, value in custom.items():
        fits = 0 < len(key) <= CUSTOM_KEY_CHARACTERS_MAX and 0 < len(value) <= CUSTOM_VALUE_CHARACTERS_MAX
        if fits and (key + value).isprintable() and len(kept) < CUSTOM_KEYS_MAX:
            kept[key] = value
        else:
            reason = f'Its custom_metadata lacks "{key}", which exceeds a limit or has unprintable characters.'
            outcome.skip(reason, "Store that entry in the secret's data.")
    return kept
