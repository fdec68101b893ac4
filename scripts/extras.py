"""Print the extras whose libraries are installed in this Python's environment, separated by commas."""

import re
import tomllib
from importlib.metadata import distributions
from pathlib import Path


def is_installed(requirement: str) -> bool:
    """Tell whether any version is installed. A group of other extras does not count."""
    name = re.split(r"[^\w.-]", requirement)[0]
    return name != "conclave-vault" and any(distributions(name=name))


if __name__ == "__main__":
    project = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    print(",".join(name for name, needed in project["optional-dependencies"].items() if all(map(is_installed, needed))))
