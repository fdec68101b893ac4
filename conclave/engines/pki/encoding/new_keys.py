"""New private keys for `issue`. During a burst of requests, they are generated in batches.

When each request generates its own key, the code of `cryptography` runs with cold processor caches. In a batch, a key takes
a third of that time. The keys that are left for later requests are the *spare* keys.

* A key is handed out once, or never.
* A single request generates a single key. If a request finds that the last batch is used up, but younger than
  `SPARE_NS_MAX`, the next batch is twice as large. So a burst generates 1, 2, 4, 8, 16, 16, … keys.
* No key is handed out later than `SPARE_NS_MAX` after its generation. So the spare keys in the memory of an idle node will
  never have a certificate.
"""

from typing import Final, NamedTuple

from msgspec import Struct

from conclave.engines.pki.encoding.algorithms import KeyKind, PublicKey
from conclave.engines.pki.encoding.extensions import Extension, key_identifier
from conclave.engines.pki.encoding.formats import written_key

BATCH_KEYS_MAX: Final = 16
"""Generating this many keys takes about as long as serving one more request."""
SPARE_NS_MAX: Final = 100_000_000


class KeySpec(NamedTuple):
    """The kind of a key, and its format in the response."""

    kind: KeyKind
    form: str  # the request's `format`, such as "pem" or "der"
    private_key_format: str


class NewKey(Struct, frozen=True):
    """A key in the forms that its certificate and the response need."""

    type: str
    private_text: str
    public: PublicKey
    identifier: Extension  # the subject key identifier


def new_keys(spec: KeySpec, count: int) -> list[NewKey]:
    privates = [spec.kind.generate() for _ in range(count)]
    strings = [written_key(key, spec.form, spec.private_key_format) for key in privates]
    publics = [key.public_key() for key in privates]
    return [NewKey(spec.kind.type, text, key, key_identifier(key)) for text, key in zip(strings, publics, strict=True)]


class _Batch(Struct):
    generated_ns: int
    size: int  # how many keys were generated
    keys: list[NewKey]  # those that are not handed out yet


class SpareKeys:
    """The rest of the last batch for each key specification."""

    def __init__(self) -> None:
        self._batches: dict[KeySpec, _Batch] = {}

    def take(self, spec: KeySpec, now_ns: int) -> NewKey:
        """Return an unused key. This may generate a batch on the event loop, so the kind must be `is_quick`."""
        batch = self._batches.get(spec)
        if batch is None or now_ns - batch.generated_ns > SPARE_NS_MAX:
            size = 1
        elif batch.keys:
            return batch.keys.pop()
        else:
            size = min(2 * batch.size, BATCH_KEYS_MAX)
        batch = self._batches[spec] = _Batch(now_ns, size, new_keys(spec, size))
        return batch.keys.pop()
