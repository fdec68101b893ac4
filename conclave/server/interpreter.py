"""Detects a Python that was built without optimisation, for the node's warning and for `scripts/install`.

pyenv and a plain `./configure` leave out profile-guided optimisation, so each request takes more processor time. This module
uses only the standard library, because `scripts/install` imports it before anything is installed.
"""

import logging
import re
import sys
import sysconfig
from collections.abc import Mapping
from typing import Final

log = logging.getLogger(__name__)

_SIGNS_OF_OPTIMISATION: Final = frozenset(
    {
        "--enable-optimizations",
        "--enable-optimizations=yes",
        # A distribution's package. Debian and Ubuntu optimise the program, but ship the options of another build.
        "--prefix=/usr",
    }
)


def is_optimised(build: Mapping[str, object] | None = None) -> bool:
    """Return whether a build of Python is optimised. A build that does not record its options counts as optimised.

    Args:
        build: its variables, as `sysconfig` returns them; by default those of the running interpreter.
    """
    if build is None:
        build = sysconfig.get_config_vars()
    if build.get("Py_DEBUG"):
        return False
    options = build.get("CONFIG_ARGS")
    # conda-forge has no spaces between the quoted options.
    return options is None or not _SIGNS_OF_OPTIMISATION.isdisjoint(re.split(r"['\s]+", str(options)))


def warn_if_unoptimised(build: Mapping[str, object] | None = None) -> None:
    """Log a warning unless this build of Python is optimised; see `is_optimised`."""
    if not is_optimised(build):
        log.warning(
            "this Python was built without optimisation, so requests are slower",
            extra={
                "python": sys.base_prefix,
                "advice": "install Conclave with your distribution's Python, or one built with --enable-optimizations",
            },
        )
