"""Who did it? Compares `audit search` with the diary. Each function yields the faults that it finds."""

import re
from collections import Counter
from dataclasses import dataclass

from tests.e2e.diary.asking import ask, operation_spellings, path_spellings, person_spellings
from tests.e2e.diary.diary import DENIED, OK, OPENS_PAGES, Fact, Person, Record, Secret

_RENAMED = "names from before a move"
_OTHER_ROUTES = "Other routes to "
_SOME_MOVE = "has a mount that was moved at"


@dataclass
class Question:
    target: Secret | Record | None = None
    is_prefix: bool = False  # The target is a folder, or a mount, with all that is in it.
    person: Person | None = None
    effect: str = ""
    is_denied: bool = False
    is_on_files: bool = False
    mount_path: str = ""  # the present one, or the one before a move
    route: str = ""  # the path before it got another spelling
    name: str = ""  # the person, as typed

    def covers(self, target):
        if self.is_prefix:
            is_kv = isinstance(target, Secret)
            return is_kv and target.mount is self.target.mount and target.name.startswith(self.target.name)
        return self.target in (None, target)

    def asks_for(self, fact):
        is_outcome = fact.outcome == DENIED or not self.is_denied
        return self.covers(fact.target) and self.effect in ("", fact.effect) and is_outcome


def check_searches(company, count, *, is_on_files):
    """Ask about random facts of the diary, so that few answers are empty."""
    chance = company.chance
    facts = [(entry, fact) for entry in company.diary for fact in entry.facts]
    for _ in range(count):
        entry, fact = chance.choice(facts)
        question = Question(
            target=fact.target if chance.random() < 0.85 else None,
            person=chance.choice([None, None, None, entry.person, entry.person, chance.choice(company.people)]),
            effect=chance.choice(["", "", fact.effect, fact.effect, fact.effect, chance.choice(["update", "delete"])]),
            is_denied=chance.random() < (0.5 if fact.outcome == DENIED else 0.05),
            is_on_files=is_on_files,
        )
        if isinstance(question.target, Record):
            question.effect = fact.effect if question.effect else ""
        elif question.target:
            question.mount_path = chance.choice([fact.target.mount.path, entry.mount_paths[fact.target.mount]])
            if fact.target.name.endswith("/") or chance.random() < 0.25:
                folder = chance.choice([f"{fact.target.folder}/", f"{fact.target.folder}/", ""])
                question.target, question.is_prefix = Secret(fact.target.mount, folder), True
        yield from _check(company, question, has_summary=chance.random() < 0.2)


def _check(company, question, *, has_summary):
    words = _words(company, question)
    files = list(map(str, company.logs)) if question.is_on_files else []
    answer, error = ask(company, *words, "-limit=10000", *files)
    faults = [error] if error else list(_faults(company, question, answer))
    if has_summary and not error:
        summary, error = ask(company, *words, "-limit=10000", "-summary", *files)
        if error or _counts(summary) != _counts(answer) or summary["incomplete"] != answer["incomplete"]:
            faults.append(f"-summary has another result: {error or (_counts(summary), summary['incomplete'])}")
    for fault in faults:
        yield f"{' '.join(words)}{' FILES' * bool(files)}: {fault}"


def _counts(answer):
    counts = Counter()
    for row in answer["requests"]:
        if row["entity_id"]:
            counts[row["entity_id"], row["operation"], row["path"], row["outcome"]] += row["count"]
    return counts


def _words(company, question):
    chance, words = company.chance, ["audit", "search"]
    if question.target:
        question.route, path = chance.choice(path_spellings(question.target, question.mount_path))
        words.append(f"-path={path}{chance.choice(['', '*']) * question.is_prefix}")
    if question.person:
        question.name = chance.choice(person_spellings(question.person, is_on_files=question.is_on_files))
        words.append(f"-who={question.name}")
    if question.effect:
        words.append(f"-operation={chance.choice(operation_spellings(question.effect))}")
    return words + ["-denied"] * question.is_denied


def _faults(company, question, answer):
    found = {}
    for row in answer["requests"]:
        entry = company.entries_by_request.get(row["request_id"])
        if entry is None and not row["entity_id"] and not question.person:
            continue  # The administrator, between two entries.
        found.setdefault(entry, []).append(row)
        if entry is None or not _is_true(question, entry, row):
            shown = " ".join(row[each] or "(nobody)" for each in ("who", "operation", "path", "outcome"))
            yield f"wrong row: {shown}; the diary has: {entry}"
    gaps = answer["incomplete"]
    people = company.people
    if question.person:  # Files take an id for exactly that entity.
        is_exact = question.is_on_files and question.name == question.person.entity_id
        people = [question.person] if is_exact else [question.person, question.person.twin]
    for entry in (each for each in company.diary if each.person in people):
        for fact in filter(question.asks_for, entry.facts):
            is_found = any(_shows(row, entry, fact) for row in found.get(entry, ()))
            if not (
                is_found
                or _is_before_move(question, entry, answer)
                or any(_excuses(question, entry, fact, each) for each in gaps)
            ):
                yield f"missing: {entry}; the gaps are {gaps}"
    if getattr(question.target, "origin", None) and _RENAMED not in str(answer.get("checked")):
        yield "silent about the name before the move"
    yield from (f"needless gap: {each}" for each in gaps if not _is_real_gap(company, question, each))


def _shows(row, entry, fact):
    if row["outcome"] != fact.outcome:
        return False
    if isinstance(fact.target, Record) or entry.names_only_mount:
        return True
    return row["path"].rstrip("/").endswith(fact.target.name.rstrip("/"))


def _is_true(question, entry, row):
    """Tell whether the person of an entry did what a row says, and whether it was asked for."""
    person = entry.person
    if entry.text == OPENS_PAGES and not (row["entity_id"] or question.person or question.target):
        return row["outcome"] == OK  # The login page asks for the auth methods, without a token.
    if row["entity_id"] != person.entity_id or not any(each in row["who"] for each in person.names):
        return False
    if question.person not in (None, person) or (question.is_denied and row["outcome"] != DENIED):
        return False
    if question.target is None:  # Tools also send requests about no object, such as the look-up of a token.
        return True
    if _may_be_about(question, entry):
        return row["outcome"] == DENIED
    facts = [each for each in entry.facts + entry.possible if question.covers(each.target)]
    is_metadata = row["operation"] == "read" and re.search("/(metadata|subkeys)/|/config$", row["path"])
    is_aside = is_metadata and (question.is_prefix or not question.effect or row["outcome"] != OK)
    if (is_aside or row["operation"] == "list") and question.effect in ("", row["operation"]):
        return bool(facts)  # Pages show the metadata, and our commands look for a hint after a failure.
    effects = {question.effect, *["delete"] * (question.effect == row["operation"] == "update")}  # as at destroy/
    return any((each.effect in effects or not question.effect) and each.outcome == row["outcome"] for each in facts)


def _may_be_about(question, entry):
    """Tell whether an entry is a refused look-up of the question's mount, without the secret's name."""
    return entry.names_only_mount and entry.facts[0].target.mount is getattr(question.target, "mount", None)


def _is_before_move(question, entry, answer):
    """A refused look-up has no record of its mount. So only the sentence about earlier names can cover it."""
    is_earlier = question.mount_path and entry.stops_at_mount and question.mount_path not in entry.mount_paths.values()
    return is_earlier and question.mount_path == question.target.mount.path and _RENAMED in str(answer.get("checked"))


def _excuses(question, entry, fact, gap):
    """Tell whether a sentence names the very reason why a fact is missing."""
    if question.person not in (None, entry.person) and _names_login(gap, entry.person):
        return True
    if isinstance(fact.target, Record):
        return question.is_on_files and fact.route != question.route and gap.startswith(_OTHER_ROUTES)
    path = entry.mount_paths[fact.target.mount]
    return question.mount_path not in ("", path) and (_SOME_MOVE in gap or f"has moved to {path}/" in gap)


def _names_login(gap, person):
    return "same person" in gap and re.search(rf"[ /-]{re.escape(person.names[0])}[ ,]", gap)


def _is_real_gap(company, question, gap):
    """The log is complete, so only an inexact question may have a gap."""
    target, twin = question.target, question.person and question.person.twin
    if twin and _names_login(gap, twin):
        return True
    if target is None:
        return False
    if _SOME_MOVE in gap or "has moved to" in gap:
        is_old_path = isinstance(target, Secret) and question.mount_path != target.mount.path
        return is_old_path or (question.is_on_files and any(len(each.paths) > 1 for each in company.mounts))
    if isinstance(target, Record):
        is_used = any(Fact(target, "update", OK, question.route) in each.facts for each in company.diary)
        return question.is_on_files and (gap.startswith(_OTHER_ROUTES) or (not is_used and "no served request" in gap))
    if question.mount_path != target.mount.path and "Nothing is mounted" in gap:
        return True
    is_used = any(
        question.covers(fact.target) and fact.outcome == OK and question.mount_path in entry.mount_paths.values()
        for entry in company.diary
        for fact in entry.facts
    )
    is_stored = any(each.versions for each in company.secrets if question.covers(each))
    is_elsewhere = len(target.mount.paths) > 1 and (question.is_on_files or question.mount_path != target.mount.path)
    return not is_used and (is_elsewhere or not is_stored) and re.search("no served request|There is no ", gap)
