"""A problem that the status of a cluster shows, with the command to run next and the pages of the manual that help.

A problem is either a *fault*, which needs a repair, or a *notice*, which does not.
"""

import re
import shlex
from dataclasses import dataclass
from typing import Any, Final

from conclave.cluster.checks import ALTERNATIVES, Check, Kind, page_named

_CHECKS: Final = {check.label: check for check in Check}
_EMPTY_FLAG: Final = re.compile(r"-\w+=")


@dataclass(frozen=True)
class Problem:
    """One occurrence of a `Check`, which is a row of the table in `cluster/checks.py`.

    Attributes:
        name: the `label` of its check.
        cause: the explanation for the operator; text in `backticks` is code.
        nodes: the members that it is about.
        address, namespace, subject: fill the placeholders `{at}`, `{within}` and `{subject}` in the command's template. The
            subject is the affected object, such as the name of an archive.
        can_wait: makes it a notice even if its check is a fault, for instance because a restart may explain it.
        step: a template that replaces the command of its check; "" for no command. A command without `{at}` must run on the
            node's own machine.
    """

    name: str
    title: str
    cause: str
    nodes: tuple[str, ...] = ()
    address: str = ""
    namespace: str = ""
    subject: str = ""
    can_wait: bool = False
    step: str | None = None

    @property
    def check(self) -> Check:
        """The check with its name; `OTHER` for an unknown name, which a member with a newer release may send."""
        return _CHECKS.get(self.name, Check.OTHER)

    @property
    def is_fault(self) -> bool:
        return not self.can_wait and self.check.kind is not Kind.NOTICE

    @property
    def kind(self) -> str:
        """Its name, namespace and subject as one word. With `node_id`, it forms an HTML id on the Cluster page."""
        return "-".join(filter(None, (self.name.replace("_", "-"), self.namespace, self.subject)))

    @property
    def node_id(self) -> str:
        return next(iter(self.nodes), "")

    @property
    def command(self) -> str:
        """The next command, for a shell. Flags without a value are left out."""
        if self.can_wait:
            return ""
        template = self.check.command if self.step is None else self.step
        replacements = {
            "{at}": f"-address={self.address}",
            "{within}": f"-namespace={self.namespace}",
            "{subject}": self.subject,
            "-name={subject}": f"-name={self.subject}",
        }
        words = [replacements.get(word, word) for word in shlex.split(template)]
        return shlex.join(word for word in words if not _EMPTY_FLAG.fullmatch(word))

    @property
    def alternatives(self) -> list[dict[str, str]]:
        """Further pages, each for a situation that only the operator can recognise, such as the loss of all nodes."""
        found = ALTERNATIVES.get(self.check, ()) if self.is_fault else ()
        return [{"if": case, "page": page_named(page)} for case, page in found]

    def document(self) -> dict[str, Any]:
        """Return it as the API shows it."""
        return {
            "name": self.name,
            "severity": self.check.severity.name.lower() if self.is_fault else "notice",
            "title": self.title,
            "cause": self.cause,
            "nodes": list(self.nodes),
            "command": self.command,
            "page": self.check.page,
            "alternatives": self.alternatives,
        }
