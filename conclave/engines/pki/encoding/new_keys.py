"""New private keys for `issue`. During a burst of requests, they are generated in batches.

Within a request, the library's code runs with cold processor caches; in a batch, a key takes a third of that time.

* A key is handed out once, or never.
* A single request generates a single key. A batch grows only if the previous one was used up at once.
* No key is handed out later than `SPARE_NS_MAX` after its generation. So the spare keys in the memory of an idle node will
  never have a certificate.
"""

from typing import Final, NamedTuple

from msgspec import Struct

from conclave.engines.pki.encoding.algorithms import KeyKind, PublicKey
from conclave.engines.pki.encoding.extensions import Extension, key_identifier
from conclave.engines.pki.encoding.formats import written_key

BATCH_KEYS_MAX: Final = 16
"""A batch takes as long as one more request."""
SPARE_NS_MAX: Final = 100_000_000


class KeySpec(NamedTuple):
    """The kind of a key, and its format in the response."""

    kind: KeyKind
    form: str
    private_key_format: str


class NewKey(Struct, frozen=True):
    """A key in the forms that its certificate and the response need."""

    type: str
    private_text: str
    public: PublicKey
    identifier: Extension


def new_keys(spec: KeySpec, count: int) -> list[NewKey]:
    privates = [spec.kind.generate() for _ in range(count)]
    strings = [written_key(key, spec.form, spec.private_key_format) for key in privates]
    publics = [key.public_key() for key in privates]
    return [NewKey(spec.kind.type, text, key, key_identifier(key)) for text, key in zip(strings, publics, strict=True)]


class _Batch(Struct):
    generated_ns: int
    size: int
    keys: list[NewKey]


class SpareKeys:
    """The rest of the last batch for each key specification."""

    def __init__(self) -> None:
        self._batches: dict[KeySpec, _Batch] = {}

    def take(self, spec: KeySpec, now_ns: int) -> NewKey:
        """Return an unused key of a quick kind."""
        batch = self._batches.get(spec)
        if batch is None or now_ns - batch.generated_ns > SPARE_NS_MAX:
            size = 1
        elif batch.keys:
            return batch.keys.pop()
        else:
            size = min(2 * batch.size, BATCH_KEYS_MAX)
        batch = self._batches[spec] = _Batch(now_ns, size, new_keys(spec, size))
        return batch.keys.pop()
