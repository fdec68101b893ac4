"""Follow docs/tutorials/setup.md on three containers with a real systemd: `make test-setup`.

The containers share one loopback interface and reach no other network. So the addresses are 127.0.0.1 to 127.0.0.3, pip reads
from a directory, and `scp` writes to a directory whose files are copied into the other containers. Backups go to a shared
directory, which the page offers instead of a bucket. All else is typed as it stands.
"""

import subprocess
import sys
from pathlib import Path

from tests.e2e.processes.test_setup_page import follow
from tests.support.terminal import Typed, converse

SHARE = "/var/backups/conclave"
SCP = """\
#!/bin/sh
number=$(expr "$2" : 'root@127.0.0.\\([123]\\):')
mkdir -p "/sent/$number"
cp "$1" "/sent/$number/${2##*/}"
"""


def podman(*arguments: object) -> None:
    """Run podman to its end."""
    subprocess.run(["podman", *map(str, arguments)], check=True, stdout=subprocess.DEVNULL)


class Container:
    """One machine.

    Args:
        work: a directory with `source`, a checkout, and `wheels`, which installing it takes.
        image: Debian with systemd.
        name: of the containers, before their numbers.
    """

    def __init__(self, work: Path, image: str, name: str, number: int) -> None:
        self._work, self._name, self._prefix, self._number = work, f"{name}-{number}", name, number
        network = "none" if number == 1 else f"container:{name}-1"
        volumes = ["-v", f"{work}/wheels:/wheels:ro", "-v", f"{work}/sent:/sent"]
        volumes += ["-v", f"{work}/share:{SHARE}"]
        options = ["--systemd=always", "--privileged", f"--network={network}", *volumes]
        podman("run", "-d", "--name", self._name, *options, image, "/sbin/init")
        podman("cp", work / "source", f"{self._name}:/source")
        self._put("/usr/local/bin/scp", SCP)

    def _put(self, path: str, text: str) -> None:
        file = self._work / "put"
        file.write_text(text)
        file.chmod(0o755)
        podman("cp", file, f"{self._name}:{path}")

    def type(self, block: str, typed: Typed) -> str:
        """Type a block in the directory of the checkout."""
        block = block.replace("NODE=1", f"NODE={self._number}").replace("10.0.0.", "127.0.0.")
        block = block.replace("s3://example-backups/vault", SHARE).replace("/opt/conclave s3", "/opt/conclave")
        self._put("/block", f"set -e\n[ ! -f /exported ] || . /exported\n{block}\nexport -p >/exported\n")
        options = ["-it", "-w", "/source", "-e", "PIP_NO_INDEX=1", "-e", "PIP_FIND_LINKS=/wheels", "-e", "NO_COLOR=1"]
        code, shown = converse(["podman", "exec", *options, self._name, "bash", "/block"], typed)
        sys.stdout.write(f"\n--- machine {self._number}\n{block}\n{shown}")
        assert code == 0, "the block failed"
        for file in (self._work / "sent").glob("*/*"):
            podman("cp", file, f"{self._prefix}-{file.parent.name}:/etc/conclave/{file.name}")
            file.unlink()
        return shown


def main() -> None:
    """Follow the page; arguments are those of `Container`."""
    work, image, name = sys.argv[1:]
    for shared in ("sent", "share"):
        (Path(work) / shared).mkdir()
    follow([Container(Path(work), image, name, number) for number in (1, 2, 3)])


if __name__ == "__main__":
    main()
