"""Who can do it? Compares `access who` with what happens when everybody tries every route."""

from tests.e2e.diary.asking import ask, operation_spellings, path_spellings
from tests.e2e.diary.diary import Record
from tests.support.harness.clients import exchange

_VERSIONS = {"versions": [1]}
_DATA = {"data": {"password": "tried"}}
_VERSIONED = {
    "read": [("GET", "data", None)],
    "update": [
        *(("POST", "data", _DATA), ("PATCH", "data", _DATA)),
        *(("POST", "metadata", {"max_versions": 10}), ("POST", "undelete", _VERSIONS)),
    ],
    "delete": [
        *(("DELETE", "data", None), ("POST", "delete", _VERSIONS)),
        *(("POST", "destroy", _VERSIONS), ("DELETE", "metadata", None)),
    ],
    "list": [("LIST", "metadata", None)],
}
_UNVERSIONED = {
    "read": [("GET", "", None)],
    "update": [("POST", "", _DATA)],
    "delete": [("DELETE", "", None)],
    "list": [("LIST", "", None)],
}


def check_holders(company, count):
    """Yield the faults in the answers about each record, and about some secrets and folders."""
    chance = company.chance
    in_kv = [(each, effect) for each in company.secrets for effect in ("read", "update", "delete")]
    in_kv += [(each, "list") for each in company.folders]
    for target, effect in [*((each, "update") for each in company.records), *chance.sample(in_kv, count)]:
        able = {str(each) for each in company.people if _can(company, each, target, effect)}
        if effect == "delete":
            company.replace_values(target)
        for _, path in chance.sample(path_spellings(target), 3):
            words = ["access", "who", f"-operation={chance.choice(operation_spellings(effect))}", path]
            answer, error = ask(company, *words)
            for fault in [error] if error else _faults(company, able, answer):
                yield f"{' '.join(words)}: {fault}"


def _can(company, person, target, effect):
    if isinstance(target, Record):
        requests = [("POST", path, body) for path, body in target.writes]
    else:
        routes = (_VERSIONED if target.mount.is_versioned else _UNVERSIONED)[effect]
        requests = [(method, target.route(section), body) for method, section, body in routes]
    for method, path, body in requests:
        headers = {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        status = exchange(company.node().connection(), method, path, body, person.tokens[0], **headers).status
        assert status in (200, 204, 403, 404), (method, path, status)
        if status != 403:
            return True
    return False


def _faults(company, able, answer):
    names = {person.entity_id: str(person) for person in company.people}
    holders = [each for each in answer["holders"] if [it["policy"] for it in each["through"]] != ["root"]]
    listed = {names.get(each["entity_id"], f"{each['kind']} {each['name']}") for each in holders}
    listed -= {f"group {each.group}" for each in company.people if str(each) in able}
    yield from (f"missing: {each}; the gaps are {answer['incomplete']}" for each in sorted(able - listed))
    yield from (f"wrong holder: {each}" for each in sorted(listed - able))
    yield from (f"needless gap: {each}" for each in answer["incomplete"] if each not in answer.get("caveats", ()))
