"""Prompts for key shares that a command combines on this machine."""

from typing import Final

from conclave.cli.command import Call
from conclave.formats.text import TextError
from conclave.migration.errors import Unreadable
from conclave.migration.shares import share_of

TYPOS_MAX: Final = 3
"""Wrong entries in a row at a prompt."""


def prompt_shares(call: Call, owner: str, threshold: int) -> list[bytes]:
    """Prompt until `threshold` different shares were entered. The prompts name the key's `owner`, such as "the cluster".

    Raises:
        Unreadable: `TYPOS_MAX` entries in a row were wrong.
    """
    shares: list[bytes] = []
    typos = 0
    while len(shares) < threshold:
        text = call.prompt_hidden(f"Key share {len(shares) + 1} of {threshold} of {owner} (will be hidden): ")
        if problem := _add_share(shares, text):
            typos += 1
            if typos == TYPOS_MAX:
                raise Unreadable(problem)
            call.warn(f"Try again: {problem}.")
        else:
            typos = 0
    return shares


def _add_share(shares: list[bytes], text: str) -> str:
    """Add an entered share and return "", or else return what is wrong with it."""
    try:
        share = share_of(text, source="", place="the input")
    except TextError as error:
        return error.problem
    if share in shares:
        return "this key share was already entered"
    shares.append(share)
    return ""
