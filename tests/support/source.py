"""The files of the source, for tests that read it."""

from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "conclave"


def source_files(*packages: str) -> list[Path]:
    """Return the modules of these packages, or of all, by their paths below conclave/. `rglob` skips links below it."""
    directories = [PACKAGE / name for name in packages] or [each for each in PACKAGE.iterdir() if each.is_dir()]
    files = [file for directory in directories for file in directory.rglob("*.py")]
    assert files, packages
    return sorted(files if packages else [*files, *PACKAGE.glob("*.py")])
