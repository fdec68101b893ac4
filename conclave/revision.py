"""The commit of this program, if known.

A source archive or a package has no `.git`, so the commit is written into this file, in the place of the placeholder in
`ARCHIVED`. `git archive` does that because of `.gitattributes`, and a build does it in `scripts/build_hook.py`. In a
checkout, the placeholder stays, and `find` asks git.

The build runs this file alone, so the file imports only the standard library.
"""

import functools
import os.path
import time
from typing import Final, NamedTuple
lazy import subprocess

ARCHIVED: Final = "$Format:%H %ct$"
"""The commit's hash and its time in seconds since 1970, or their placeholder."""
GIT_SECONDS_MAX: Final = 5.0
"""Time limit for git, which normally returns within milliseconds."""


class Revision(NamedTuple):
    """A commit.

    Attributes:
        commit: its full hash.
        seconds: its time, since 1970.
    """

    commit: str
    seconds: int

    @property
    def date(self) -> str:
        """Return its time in UTC, in the form of RFC 3339."""
        return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(self.seconds))


@functools.cache
def find() -> Revision | None:
    """Return the commit of this program; None if it is unknown."""
    return parse(ARCHIVED) or parse(_from_git())


def parse(text: str) -> Revision | None:
    """Parse a string in the form of `ARCHIVED`; None if it contains no commit."""
    commit, _, seconds = text.partition(" ")
    return Revision(commit, int(seconds)) if commit.isalnum() and seconds.isdecimal() else None


def _from_git() -> str:
    """Return git's response for the checkout with this file; "" if there is none."""
    # This uses `os.path`, because importing pathlib would take as long as the rest of the command.
    root = os.path.dirname(os.path.dirname(os.path.realpath(__file__)))  # noqa: PTH120
    if not os.path.exists(os.path.join(root, ".git")):  # noqa: PTH110, PTH118  (a repository further up is not ours)
        return ""

    command = ["git", "-C", root, "log", "-1", "--no-show-signature", "--format=%H %ct"]
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=GIT_SECONDS_MAX)  # noqa: S603
    except OSError, subprocess.TimeoutExpired:
        return ""
    return done.stdout.strip()
