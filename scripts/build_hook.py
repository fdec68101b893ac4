"""What building a package takes besides copying files; hatchling runs it (`tool.hatch` in pyproject.toml).

* Each top-level package gets its link in `conclave/` back where there is none: pip unpacks links of a zip as text files,
  and source distributions carry none. A missing package fails the build.
* The packed copy of `conclave/revision.py` names the commit, as `git archive` would do it.
* The package's description is the README with links that work outside the repository, or without links if nobody knows where
  the repository is.
"""

import os
import re
import runpy
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

REVISION_FILE: Final = "conclave/revision.py"
REVISION_VARIABLE: Final = "CONCLAVE_REVISION"
"""The output of `git log -1 --format='%H %ct'`, for builds that have neither git nor an archive that names the commit."""
_RELATIVE_LINK: Final = re.compile(r"(?<!!)\[([^\]]+)\]\((?![a-z]+:|#)([^)]+)\)")
_PICTURE: Final = re.compile(r"^!\[([^\]]+)\]\((?![a-z]+:)([^)]+)\)\n+", re.MULTILINE)
_DIAGRAM: Final = re.compile(r"^```mermaid\n.*?^```\n+", re.DOTALL | re.MULTILINE)
_REMOTE: Final = re.compile(r"(?:https://(?:[^/@]*@)?|(?:ssh://)?git@)([\w.-]+)[:/](?!/)([\w./~-]+?)(?:\.git)?/?")


class BuildHook(BuildHookInterface[Any]):
    """Completes the tree before it is packed."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Link the top-level packages, and name the commit in the package."""
        root = Path(self.root)
        link_packages(root, self.metadata.config["tool"]["hatch"]["build"]["targets"]["sdist"]["exclude"])
        self.scratch = tempfile.mkdtemp(prefix="conclave-build-")
        # An editable installation runs git each time. An older Python cannot run our source, but the build must
        # succeed: only then does pip say in one line which Python it needs.
        if version != "editable" and sys.version_info >= (3, 15):
            build_data["force_include"][name_commit(root, Path(self.scratch))] = REVISION_FILE

    def finalize(self, _version: str, _build_data: dict[str, Any], _artifact_path: str) -> None:
        """Remove the temporary files of this build."""
        shutil.rmtree(self.scratch)


class MetadataHook(MetadataHookInterface):
    """Writes the metadata that depends on where the repository is."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Set the description and the links of the project."""
        root = Path(self.root)
        address = repository(root)
        metadata["readme"] = {"content-type": "text/markdown", "text": description(root, address)}
        metadata["urls"] = project_links(address) if address else {}


def link_packages(root: Path, links: list[str]) -> None:
    """Restore these links, such as "/conclave/api" to api/, and check that no package is missing and no link unknown."""
    package = root / "conclave"
    names = {link.removeprefix("/conclave/") for link in links}
    for name in names:
        if not (root / name / "__init__.py").is_file():
            raise SystemExit(f"the package {name}/ is missing: this is not the whole source of Conclave")
        link = package / name
        if not link.is_dir():
            link.unlink(missing_ok=True)
            link.symlink_to(Path("..") / name)
    unknown = {entry.name for entry in package.iterdir() if entry.is_symlink()} - names
    if unknown:
        raise SystemExit(f"conclave/ has links that pyproject.toml does not name: {', '.join(sorted(unknown))}")


def name_commit(root: Path, directory: Path) -> str:
    """Write a copy of the file that names the commit, with the commit in it if it is known; return where it is."""
    module = runpy.run_path(str(root / REVISION_FILE))
    found = module["parse"](os.environ.get(REVISION_VARIABLE, "")) or module["find"]()
    source = (root / REVISION_FILE).read_text(encoding="utf-8")
    if found is not None:
        source = source.replace(module["ARCHIVED"], f"{found.commit} {found.seconds}")
    copy = directory / "revision.py"
    copy.write_text(source, encoding="utf-8")
    copy.chmod(0o644)
    return str(copy)


def repository(root: Path) -> str:
    """Return the web address that this checkout was cloned from, without credentials; "" if there is none."""
    if not (root / ".git").exists():
        return ""
    command = ["git", "-C", str(root), "config", "--get", "remote.origin.url"]
    try:
        remote = subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()
    except OSError:
        return ""
    found = _REMOTE.fullmatch(remote)
    return f"https://{found[1]}/{found[2]}" if found else ""


def description(root: Path, address: str) -> str:
    """Return the README for readers who do not see the repository beside it."""
    text = _DIAGRAM.sub("", (root / "README.md").read_text(encoding="utf-8"))
    text = _PICTURE.sub(rf"![\1]({address}/raw/HEAD/\2)\n\n" if address else "", text)
    return _RELATIVE_LINK.sub(rf"[\1]({address}/blob/HEAD/\2)" if address else r"\1", text)


def project_links(address: str) -> dict[str, str]:
    """Return the links that are shown beside the description."""
    return {
        "Source": address,
        "Documentation": f"{address}/blob/HEAD/docs/index.md",
        "Changelog": f"{address}/blob/HEAD/CHANGELOG.md",
        "Issues": f"{address}/issues",
    }
