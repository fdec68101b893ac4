"""`python -m tests.e2e.predecessor.blocks` counts the release's shell blocks that the last run of the suite has run."""

import json
import re
import sys
import tempfile
from pathlib import Path
from textwrap import dedent

from tests.e2e.predecessor.release import SCRIPTS, check_out


def main():
    lines = [line for file in SCRIPTS.iterdir() for line in file.read_text("utf-8").splitlines()]
    scripts = "\0".join(map(json.loads, lines))
    with tempfile.TemporaryDirectory() as directory:
        release = check_out(Path(directory))
        texts = {page.relative_to(release): page.read_text("utf-8") for page in sorted(release.glob("docs/**/*.md"))}
    found = {page: re.findall(r"(?ms)^ *```sh\n(.*?)^ *```$", text) for page, text in texts.items()}
    pages = {page: [dedent(each).strip() in scripts for each in blocks] for page, blocks in found.items() if blocks}
    for page, blocks in pages.items():
        sys.stdout.write(f"{sum(blocks):3} of {len(blocks):2}  {page}\n")
    sys.stdout.write(
        f"{sum(map(sum, pages.values()))} of {sum(map(len, pages.values()))} blocks ran word for word. "
        f"Of {len(pages)} pages, {sum(map(any, pages.values()))} have such a block.\n"
    )


if __name__ == "__main__":
    main()
