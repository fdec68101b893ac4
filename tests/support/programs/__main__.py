"""`python -m tests.support.programs NAME...` prints a PATH that has these programs."""

import sys

from tests.support.programs import Missing, path_with

try:
    sys.stdout.write(path_with(*sys.argv[1:]) + "\n")
except Missing as error:
    sys.exit(str(error))
