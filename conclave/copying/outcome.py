"""The result of copying, moving or migrating one secret or other object.

The thread that works on the object fills its `Outcome`, and the main thread adds that to the command's `Report`. A `Finding`
is one entry of the report: a path, a reason, and a *remedy*, which tells the user what to do.
"""

from dataclasses import dataclass, field

from conclave.importing.report import Finding
from conclave.importing.report import Report as Report  # noqa: PLC0414  (for the commands)


@dataclass
class Outcome:
    """What happened at one path.

    Attributes:
        result: "created", "updated", "unchanged", "deleted" or "undeleted"; "" if the object is left out.
        is_failure: whether the command must exit with an error.
        is_conflict: whether the target of a copy or move has a different secret, overwritten or not.
        skipped: why the object, or a part of it, is left out.
        notes: other remarks for the user.
        losses: sentences that name what the overwritten target loses.
    """

    path: str
    result: str = ""
    is_failure: bool = False
    is_conflict: bool = False
    skipped: list[Finding] = field(default_factory=list)
    notes: list[Finding] = field(default_factory=list)
    losses: list[str] = field(default_factory=list)

    def fail(self, reason: str, remedy: str) -> None:
        """Record that the object is left out because of a failure. Unlike `skip`, this makes the command fail."""
        self.result = ""
        self.is_failure = True
        self.losses = [f"If it was written before the failure: {sentence}" for sentence in self.losses]
        self.skip(reason, remedy)

    def skip(self, reason: str, remedy: str) -> None:
        """Record that the object, or a part of it, is left out."""
        self.skipped.append(Finding(self.path, reason, remedy))

    def explain(self, consequence: str) -> None:
        """Append a sentence, such as "Nothing in this mount is copied.", to the reason of the last `skip` or `fail`."""
        if self.skipped:
            last = self.skipped[-1]
            self.skipped[-1] = Finding(last.path, f"{last.reason.removesuffix('.')}. {consequence}", last.remedy)

    def note(self, text: str, remedy: str = "") -> None:
        self.notes.append(Finding(self.path, text, remedy))

    def add_to(self, report: Report, kind: str) -> None:
        """Add the findings to a report, and count the result. For the `kind` "secrets", a counter is "secrets_created"."""
        if self.result:
            report.counts[f"{kind}_{self.result}"] += 1
        for finding in self.skipped:
            report.skip(finding.path, finding.reason, finding.remedy)
        for sentence in self.losses:
            report.note(self.path, sentence)
        for finding in self.notes:
            report.note(finding.path, finding.reason, finding.remedy)
