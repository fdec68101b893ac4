"""Starts the command line inside conclave.pyz, with as little CPU time as possible."""

import gc
import os
import sys
from zipimport import zipimporter

OBJECTS_PER_COLLECTION = 100_000
"""More than a short command creates."""


class _Importer(zipimporter):
    """Compiles each module once. Python's own importer does it a second time, only to learn the file's name."""

    def get_filename(self, fullname: str) -> str:
        end = f"{os.sep}__init__.py" if self.is_package(fullname) else ".py"
        return f"{self.archive}{os.sep}{self.prefix}{fullname.rpartition('.')[2]}{end}"


def start() -> int:
    gc.set_threshold(OBJECTS_PER_COLLECTION)
    sys.path_hooks.insert(0, _Importer)
    sys.path_importer_cache.pop(sys.path[0], None)
    from conclave.cli.main import main  # noqa: PLC0415  (it needs the importer)

    code = main()
    gc.freeze()  # saves the collection at exit
    return code
