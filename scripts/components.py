"""Print the Python packages in a directory as a CycloneDX 1.6 list of components: `scripts/components.py DIRECTORY`."""

import json
import sys
from importlib.metadata import Distribution, distributions

from packaging.utils import canonicalize_name


def main(directory: str) -> None:
    """Print the list. It has no time or serial number, so two builds give the same file."""
    found = {canonicalize_name(each.name): component(each) for each in distributions(path=[directory])}
    conclave = found.pop(canonicalize_name("conclave-vault")) | {"type": "application"}
    del conclave["purl"]  # It would name a package on PyPI.
    document = {"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1, "metadata": {"component": conclave}}
    print(json.dumps(document | {"components": [found[name] for name in sorted(found)]}, indent=2))


def component(package: Distribution) -> dict[str, object]:
    """Describe one package."""
    name = canonicalize_name(package.name)
    purl = f"pkg:pypi/{name}@{package.version}"
    return {"type": "library", "name": name, "version": package.version, "purl": purl, "licenses": licences(package)}


def licences(package: Distribution) -> list[dict[str, object]]:
    """Return the licences from the most exact of the three fields that can name them."""
    field = package.metadata.get_all
    if expressions := field("License-Expression"):
        return [{"expression": expressions[0]}]
    names = [line.rpartition(" :: ")[2] for line in field("Classifier", []) if line.startswith("License ::")]
    return [{"license": {"name": name.partition("\n")[0]}} for name in names or field("License", [])]


if __name__ == "__main__":
    main(sys.argv[1])
