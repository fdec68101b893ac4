"""The sections of pages of the manual, for tests that let something happen between their commands."""

import re
import textwrap

from tests.support.manual import DOCS, Block


class Sections:
    """The sections of some pages, by heading. Blocks within numbered steps count like others."""

    def __init__(self, *pages: str) -> None:
        text = "".join((DOCS / page).read_text("utf-8") for page in pages)
        text = re.sub(r"(?ms)^ +```\w.*?```$", lambda block: textwrap.dedent(block[0]), text)
        self._texts: dict[str, str] = dict(re.findall(r"(?ms)^## (.*?)\n(.*?)(?=^##? |\Z)", text))

    def blocks(self, heading: str, kind: str = "sh") -> list[str]:
        return re.findall(rf"(?ms)^```{kind}\n(.*?)^```", self._texts[heading])

    def check_output(self, heading: str, printed: str) -> None:
        """Check that the commands of one section have printed the lines that it shows."""
        shown = "".join(self.blocks(heading, "text"))
        assert shown, f"{heading} shows no output"
        Block("".join(self.blocks(heading)), shown).check(printed)
