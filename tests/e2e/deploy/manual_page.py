"""The steps of "Set up a cluster by hand", for directories or containers as machines."""

import re
from collections.abc import Sequence
from typing import Protocol

from tests.support.manual import blocks_of
from tests.support.terminal import Typed

PAGE = "guides/operate/manual-setup.md"
PASSWORD = "correct horse"


class Reader(Protocol):
    """Somebody at the terminal of one machine, who types what the page says."""

    def type(self, block: str, typed: Typed) -> str:
        """Type a block, and return what was shown; see `converse`."""


def follow(machines: Sequence[Reader]) -> None:
    """Do what the page says, on three machines, and compare the output of each block."""
    first, *others = machines
    blocks = iter(blocks_of(PAGE))

    def on(chosen: Sequence[Reader], **typed: list[str]) -> str:
        block = next(blocks)
        outputs = [machine.type(block.commands, typed) for machine in chosen]
        for output in outputs:
            block.check(output)
        return "".join(outputs)

    on(machines)  # install
    on([first])  # certificates
    on(machines)  # the machine's number
    on(machines)  # configuration
    on(machines)  # start
    on(machines)  # the client's settings
    made = on([first])  # init
    shares = re.findall(r"Unseal Key \d: (\S+)", made)
    (root,) = re.findall(r"Initial Root Token: (\S+)", made)
    on([first], Unseal=shares[:3])
    on(others, Unseal=shares[1:4])
    on([first], Token=[root])
    on([first], New=[PASSWORD])
    on([first], Password=[PASSWORD])
    on([first])  # the application
    on([first])  # backups
    on([first], Key=shares[2:])
    checked = on([first])

    assert next(blocks, None) is None
    assert root not in checked
