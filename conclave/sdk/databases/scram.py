"""Limits the work of a SCRAM login.

The server names the number of PBKDF2 iterations, and the drivers compute them on the event loop, where no timeout can end
that. They have no option for a limit, so their module gets a `hashlib` that checks the number first.
"""

import hashlib
from collections.abc import Callable
from typing import Any, Final

ITERATIONS_MAX: Final = 100_000
"""Tens of milliseconds. The default of PostgreSQL is 4,096, and that of MongoDB 15,000."""
TOO_MANY_ITERATIONS: Final = f"the database asks for more than {ITERATIONS_MAX} SCRAM iterations"


class _Hashlib:
    def __init__(self, reject: Callable[[], None]) -> None:
        self._reject = reject

    def __getattr__(self, name: str) -> Any:
        return getattr(hashlib, name)

    def pbkdf2_hmac(self, digest: str, password: bytes, salt: bytes, iterations: int) -> bytes:
        if iterations > ITERATIONS_MAX:
            self._reject()
        return hashlib.pbkdf2_hmac(digest, password, salt, iterations)


def reject_iterations() -> None:
    """End a login with a `ValueError`."""
    raise ValueError(TOO_MANY_ITERATIONS)


def limit_iterations(module: Any, reject: Callable[[], None] = reject_iterations) -> None:
    """Make a driver's module call `reject` before too many iterations. If that returns, they are computed."""
    module.hashlib = _Hashlib(reject)
