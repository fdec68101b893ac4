"""A small engine with one route for each thing that authorization asks an engine, and short ways to write rules."""
# ruff: noqa: A002, ARG002  (the routes give the parameters their names)

import json
from contextlib import contextmanager
from itertools import count
from typing import Annotated

from msgspec import Struct

from conclave.core.context.permissions import find_token
from conclave.core.context.request_context import RequestContext
from conclave.sdk.engine import Engine, Operation, Response, Spelling, operation
from conclave.sdk.engine.previews import IncludedWrite
from conclave.sdk.fields.marks import in_path
from tests.clients import auth_of, client
from tests.support.fakes import data_of, request_for

_SIGNING = ("sign/{name}", "sign/{name}/{_hash}", "creds/{name}")
_numbers = count()


class Item(Struct):
    id: Annotated[str, in_path("id")] = ""
    name: Annotated[str, in_path("name")] = ""
    is_sold: bool = False


class Shop(Engine):
    """The item with the id 1 is called "Hat". Every record exists, except those called "new"."""

    type = "shop"
    spellings = (
        Spelling("item/name/{name}", str.lower),
        Spelling("label/{name}", str.lower, keeps_typed=True),
        Spelling("tree/{path...}", lambda name: name.strip().lower(), trims_slashes=True),
        Spelling("exact/{path...}", trims_slashes=True),
        Spelling("file/{path...}", str.lower),
        Spelling("user/{name}", chosen_by=lambda storage: str.upper if storage.exists("upper") else str),
        Spelling("lease/{path...}", path_in=lambda name: name.rpartition("/")[0]),
    )
    same_routes = (
        ("item", "item/id/{id}", "item/name/{name}"),
        ("items", "stock", "unserved"),
        ("ca", "authority"),
        ("door/{path...}", "tree/doors/{path...}"),
        ("gate/{path...}", "tree/GATES/{path...}"),
        ("rotate/{name}",),
        ("refresh/{name}",),
        _SIGNING,
    )
    using_routes = (_SIGNING,)

    def other_names(self, ctx, path, values):
        if values.get("id") == "1":
            return [{"name": "Hat"}, {"name": "Hat"}]
        if values.get("id") == "all":
            return [{"name": each} for each in ctx.names_in_rules("item/name/")]
        return [{"name": values["name"], "_hash": "sha"}] if path.startswith("creds/") else []

    def included_write(self, ctx, path):
        if path.startswith(("rotate/", "refresh/")):
            return IncludedWrite("data/{name}", {"by": "rotation"}, needs_grant=path.startswith("rotate/"))
        return None

    def exists(self, ctx, path):
        return not path.endswith("/new")

    @operation("item", update=Item)
    @operation("item/id/{id}", read=Item, update=Item, delete=Item)
    @operation("item/name/{name}", read=Item, update=Item, delete=Item)
    def item(self, ctx, body, id="", name=""):
        return Response()

    @operation("items", list=True)
    @operation("stock", list=True)
    @operation("ca", read=True, update=True)
    @operation("authority", update=True)
    @operation("label/{name}", read=True, list=True)
    @operation("tree/{path...}", read=True, list=True)
    @operation("tree/{path...}/tune", read=True)
    @operation("door/{path...}", read=True, sudo=True)
    @operation("gate/{path...}", read=True)
    @operation("exact/{path...}", read=True)
    @operation("file/{path...}", read=True)
    @operation("user/{name}", read=True)
    @operation("lease/{path...}", read=True)
    @operation("rotate/{name}", update=True)
    @operation("refresh/{name}", update=True)
    @operation("data/{name}", read=True, update=True, audited_in_clear=("colour",))
    @operation("sign/{name}", update=True)
    @operation("sign/{name}/{_hash}", update=True)
    @operation("creds/{name}", read=True, update=True)
    @operation("encrypt/{name}", update=True, only_creates=True)
    @operation("safe", read=True, sudo=True)
    @operation("window", read=True, authenticated=False)
    @operation("prices", read=True, is_granted=True)
    def other(self, ctx, name="", path="", _hash=""):
        return Response()


@contextmanager
def started_shop():
    """Yield a client of a vault with the engine at `shop/` and at `team/shop/`."""
    with client({"shop": Shop()}) as vault:
        data_of(vault.write("sys/namespaces/team"))
        for namespace in ("", "team/"):
            data_of(vault.write(f"{namespace}sys/mounts/shop", {"type": "shop"}))
        yield vault


def rule(path, capabilities="create read update delete list", more=""):
    return f'path "{path}" {{\ncapabilities = {json.dumps(capabilities.split())}\n{more}\n}}\n'


def approval(capabilities, more=""):
    """Return the condition that one of the group "leads" approves."""
    controlled = f"controlled_capabilities = {json.dumps(capabilities.split())}"
    return f'control_group {{ {more}\nfactor "f" {{ {controlled}\nidentity {{ group_names = ["leads"], approvals = 1 }} }} }}'


def policy_with(vault, text, namespace="", **fields):
    """Return the name of a new policy."""
    name = f"policy{next(_numbers)}"
    data_of(vault.write(f"{namespace}sys/policies/acl/{name}", {"policy": text, **fields}))
    return name


def token_with(vault, text, namespace="", **fields):
    fields |= {"policies": [policy_with(vault, text, namespace)]}
    return auth_of(vault.write(f"{namespace}auth/token/create", fields)).client_token


def person(vault, *policies, name=""):
    """Return the login of an entity; by default, of a new one."""
    data_of(vault.write("auth/token/roles/people", {"allowed_entity_aliases": "*"}))
    fields = {"policies": ["default", *policies], "entity_alias": name or f"person{next(_numbers)}"}
    return auth_of(vault.write("auth/token/create/people", fields))


def reading(vault):
    return vault.fake.vault.view(vault.fake.vault.keys, vault.fake.store.reading())


def planned(vault, token, path="shop/data/a", kind=Operation.READ, fields=None, *, view=None, **more):
    """Return the plan of a request, the request, and a view of its namespace."""
    request = request_for(kind, path, fields, token=token, **more)
    return vault.fake.pipeline.planner.route(request, view or reading(vault))


def context(vault, token, *arguments, **more):
    """Return the context of a `planned` request, without authorizing it."""
    plan, request, view = planned(vault, token, *arguments, **more)
    return RequestContext(plan, request, view, find_token(view, token), vault.fake.pipeline.runtime)
