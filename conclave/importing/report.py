"""The result of an import or of a dry run: counts by kind, and everything that needs the operator's attention."""

from collections import Counter
from dataclasses import dataclass
from typing import Any, Final

from conclave.formats import typed_json

FINDINGS_MAX: Final = 20_000
"""Limit of the findings in `Report.skipped`, and of those in `Report.changed`. Further ones are only counted."""


@dataclass(frozen=True, slots=True)
class Finding:
    path: str  # in the API, from the root namespace
    reason: str
    remedy: str


class Report:
    """Collects the result.

    Attributes:
        counts: the number of imported objects of each kind, such as "transit_keys".
        skipped: objects that are left out.
        changed: imported objects that behave differently.
        notices: sentences about what any import means for the operator.
        unlisted_count: the number of findings that their list had no room for.
    """

    def __init__(self, findings_max: int = FINDINGS_MAX) -> None:
        self._findings_max = findings_max
        self.counts: Counter[str] = Counter()
        self.skipped: list[Finding] = []
        self.changed: list[Finding] = []
        self.notices: list[str] = []
        self.unlisted_count = 0

    def skip(self, path: str, reason: str, remedy: str) -> None:
        self._add(self.skipped, Finding(path, reason, remedy))

    def note(self, path: str, text: str, remedy: str = "") -> None:
        self._add(self.changed, Finding(path, text, remedy))

    def _add(self, findings: list[Finding], finding: Finding) -> None:
        if len(findings) < self._findings_max:
            findings.append(finding)
        else:
            self.unlisted_count += 1

    def describe(self) -> dict[str, Any]:
        return {
            "counts": dict(sorted(self.counts.items())),
            "skipped": [typed_json.members(each) for each in self.skipped],
            "changed": [typed_json.members(each) for each in self.changed],
            "notices": self.notices,
            "unlisted": self.unlisted_count,
        }
