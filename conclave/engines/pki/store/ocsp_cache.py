"""The leader's OCSP responses for one external key, and its budget for signing more.

An OCSP response is a signed statement on whether a certificate is revoked. With an external key, each signature is a call to
an HSM or another server, and anybody can send requests without a token. So responses are reused, and signatures are limited.

A response is found by its `Answer`, which each request reads from storage. So a revocation needs no invalidation.

Responses, budgets and unfinished signatures each have two shares, by `is_known`: True for certificates that the mount
stores, and False for unknown serial numbers. So invented requests cannot use up the share of real ones. A request may
have a *nonce*, a value that the response must repeat. Such a response is never kept, and its signature counts as unknown.
"""

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from msgspec import Struct

from conclave.sdk import MountContext
from conclave.sdk.formats import NANOSECONDS

RESPONSES_MAX: Final = 10_000
"""For stored certificates, and as many for others, which must not displace them. About 10 MB with RSA-2048."""
KNOWN_SIGNATURES_PER_SECOND: Final = 50
"""For stored certificates. Their number is finite, so the cache soon has those in use."""
OTHER_SIGNATURES_PER_SECOND: Final = 5
"""For nonces and unknown serial numbers, which a stranger can invent without end."""
KNOWN_WAITING_MAX: Final = 10
OTHER_WAITING_MAX: Final = 2
"""Unfinished signatures of these two kinds. They share one queue with ACME, so each delays all later ones."""


class Answer(NamedTuple):
    """The content of a response, except its time and its nonce."""

    issuer_id: str
    status: bytes  # the certificate and its status, encoded
    lifetime_seconds: int
    is_known: bool = False  # whether the mount stores the certificate or its revocation


class _NoSettings(Struct, frozen=True):
    """`ctx.resource` replaces a resource when its settings change. The cache has none, so it stays."""


class OcspCache:
    """The responses and budgets of one external key. Each `now` is in seconds since 1970."""

    def __init__(self) -> None:
        # The key of each `dict` and `Counter` is `is_known`. Each response is kept with the second of its signature.
        self._responses: dict[bool, OrderedDict[Answer, tuple[int, bytes]]] = defaultdict(OrderedDict)
        self._second = 0  # the second for which `_spent` counts
        self._spent: Counter[bool] = Counter()
        self._waiting: Counter[bool] = Counter()

    @classmethod
    def of(cls, ctx: MountContext, reference: str) -> OcspCache:
        """Return the cache of an external key."""
        return ctx.resource(f"ocsp/{reference}", _NoSettings(), lambda _: cls())

    def get(self, answer: Answer, now: int, age_seconds_max: int) -> bytes | None:
        """Return the cached response; None if there is none, or if it is too old or dated in the future."""
        responses = self._responses[answer.is_known]
        found = responses.get(answer)
        if found is None:
            return None
        signed_at, response = found
        if not 0 <= now - signed_at <= age_seconds_max:
            return None
        responses.move_to_end(answer)  # `put` drops the least recently used response.
        return response

    def put(self, answer: Answer, now: int, response: bytes) -> None:
        """Keep a response that has no nonce."""
        responses = self._responses[answer.is_known]
        responses[answer] = now, response
        if len(responses) > RESPONSES_MAX:
            responses.popitem(last=False)

    def spend(self, now_ns: int, *, is_known: bool) -> bool:
        """Take one signature from this second's budget; return False if that is used up, or too many are unfinished."""
        if now_ns // NANOSECONDS != self._second:
            self._second = now_ns // NANOSECONDS
            self._spent = Counter()
        if self._waiting[is_known] >= (KNOWN_WAITING_MAX if is_known else OTHER_WAITING_MAX):
            return False
        self._spent[is_known] += 1
        return self._spent[is_known] <= (KNOWN_SIGNATURES_PER_SECOND if is_known else OTHER_SIGNATURES_PER_SECOND)

    @contextmanager
    def waiting(self, *, is_known: bool) -> Iterator[None]:
        """Count a signature as unfinished during the `with` block."""
        self._waiting[is_known] += 1
        try:
            yield
        finally:
            self._waiting[is_known] -= 1

    async def aclose(self) -> None:
        """Forget the responses. The mount calls this when it closes its resources."""
        self._responses.clear()
