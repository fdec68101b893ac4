"""Installs `sample.py` as a package in a directory, as pip would."""

from pathlib import Path

PACKAGE = "conclave-sample"
ENTRY_POINTS = """\
[conclave.engines]
tickets = conclave_sample:Tickets
[conclave.methods]
door = conclave_sample:Door
[conclave.databases]
folder-database-plugin = conclave_sample:Folder
[conclave.seals]
keyed = conclave_sample:KeySeal
"""
SEAL = 'seal "keyed" {\n  key = "0123456789abcdef0123456789abcdef"\n}\n'


def install(directory, more_source="", entry_points=ENTRY_POINTS, package=PACKAGE):
    """`more_source` runs at the end of the module's import."""
    metadata = directory / f"{package.replace('-', '_')}-1.2.3.dist-info"
    metadata.mkdir(parents=True, exist_ok=True)
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 1.2.3\n")
    (metadata / "entry_points.txt").write_text(entry_points)
    (directory / "conclave_sample.py").write_text(
        Path(__file__).with_name("sample.py").read_text() + more_source + "\n"
    )
