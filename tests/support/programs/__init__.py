"""Other people's programs for tests and benchmarks, without root. `catalog` lists them; `unpacking` gets the missing ones."""

from tests.support.programs.catalog import FOR_MAKE_TEST, Missing, path_with, program

__all__ = ["FOR_MAKE_TEST", "Missing", "path_with", "program"]
