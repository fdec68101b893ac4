"""Types for request fields that accept durations. Separate, because `durations.py` must not import msgspec."""

from typing import Annotated, Final

from msgspec import Meta

SECONDS_KIND: Final = "seconds"
type Seconds = Annotated[int, Meta(extra={"kind": SECONDS_KIND})]
"""A field for whole seconds, at least 0; accepts "1h", "3600" and 3600."""
SIGNED_SECONDS_KIND: Final = "signed seconds"
type SignedSeconds = Annotated[int, Meta(extra={"kind": SIGNED_SECONDS_KIND})]
"""The same for fields where negative values have a meaning."""
