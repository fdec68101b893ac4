"""How an administrator asks, and the spellings that the commands accept."""

import json

from tests.e2e.diary.diary import Record
from tests.e2e.diary.tools import run

_SYNONYMS = {"read": ("get",), "update": ("write", "put", "post")}


def ask(company, *words):
    """Return the answer of a command, or its error."""
    code, out, err = run(company.node(), company.cluster.token, *words[:2], "-format=json", *words[2:])
    return (None, f"exit code {code}: {err.strip()}") if code else (json.loads(out), "")


def path_spellings(target, mount_path=""):
    """Return pairs of a route and a way to type it."""
    if isinstance(target, Record):
        routes = target.paths
        if target.kind != "role":
            routes = [*routes, *(each.replace(target.name, target.name.upper()) for each in routes)]
    else:
        routes = [f"{mount_path or target.mount.path}/{target.name}", target.route("data", mount_path)]
    return [
        (route, typed)
        for route in routes
        for typed in (route, route, f"/{route}", f"/v1/{route}", route.replace("/", "//", 1), route.replace("/", "//"))
    ]


def person_spellings(person, *, is_on_files=False):
    """Only a server knows that userpass ignores case."""
    at_server = [*(f"auth/{each}" for each in person.logins), *(it.upper() for it in person.names if "@" not in it)]
    return [*person.names, *person.logins, person.entity_id, *(() if is_on_files else at_server)]


def operation_spellings(effect):
    return [effect, effect, effect.upper(), *_SYNONYMS.get(effect, ())]
