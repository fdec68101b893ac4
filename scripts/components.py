"""Print the components of the Debian package as a CycloneDX 1.6 list: `scripts/components.py PACKAGES INTERPRETER`."""

import json
import sys
from importlib.metadata import Distribution, distributions
from pathlib import Path

from packaging.utils import canonicalize_name


def main(packages: str, interpreter: str) -> None:
    """Print the list. It has no time or serial number, so two builds give the same file."""
    found: dict[str, dict[str, object]] = {
        canonicalize_name(each.name): component(each) for each in distributions(path=[packages])
    }
    found |= {file.stem: conda_component(file) for file in Path(interpreter).glob("conda-meta/*.json")}
    conclave = found.pop(canonicalize_name("conclave-vault")) | {"type": "application"}
    del conclave["purl"]  # It would name a package on PyPI.
    document = {"bomFormat": "CycloneDX", "specVersion": "1.6", "version": 1, "metadata": {"component": conclave}}
    print(json.dumps(document | {"components": [found[name] for name in sorted(found)]}, indent=2))


def component(package: Distribution) -> dict[str, object]:
    """Describe one package."""
    name = canonicalize_name(package.name)
    purl = f"pkg:pypi/{name}@{package.version}"
    return {"type": "library", "name": name, "version": package.version, "purl": purl, "licenses": licences(package)}


def conda_component(file: Path) -> dict[str, object]:
    """Describe the interpreter or one of its libraries, such as OpenSSL."""
    record = json.loads(file.read_bytes())
    purl = "pkg:conda/{name}@{version}?build={build}&channel=conda-forge&subdir={subdir}".format_map(record)
    named = {"type": "library", "name": record["name"], "version": record["version"], "purl": purl}
    return named | {"licenses": [{"expression": record["license"]}]}


def licences(package: Distribution) -> list[dict[str, object]]:
    """Return the licences from the most exact of the three fields that can name them."""
    field = package.metadata.get_all
    if expressions := field("License-Expression"):
        return [{"expression": expressions[0]}]
    names = [line.rpartition(" :: ")[2] for line in field("Classifier", []) if line.startswith("License ::")]
    return [{"license": {"name": name.partition("\n")[0]}} for name in names or field("License", [])]


if __name__ == "__main__":
    main(*sys.argv[1:])
