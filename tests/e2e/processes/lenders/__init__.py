"""The external systems whose accounts `--orphans` borrows; `base.py` has the interface. A new one is a line in `LENDERS`."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from tests.e2e.processes.lenders.aws import aws
from tests.e2e.processes.lenders.base import Lender
from tests.e2e.processes.lenders.mongodb import mongodb
from tests.e2e.processes.lenders.postgresql import postgresql

LENDERS: Final[dict[str, Callable[[], AbstractContextManager[Lender]]]] = {
    "postgresql": postgresql,
    "aws": aws,
    "mongodb": mongodb,
}
