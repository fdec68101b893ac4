"""Short ways to search in tests."""

from tests.support.fakes import data_of


def page(vault, query, **more):
    """Return one page; `path`, `limit` and `after` are fields of the search, the rest belongs to the request."""
    fields = {name: str(more.pop(name)) for name in ("path", "limit", "after") if name in more}
    return data_of(vault.read("sys/search", query={"query": query, **fields}, **more))


def found(vault, query, **more):
    """Return the paths on the first page, with their mounts."""
    return [each["mount"] + each["path"] for each in page(vault, query, **more)["results"]]


def put(vault, path, **data):
    """Write a secret of the versioned mount `secret/`."""
    data_of(vault.write(f"secret/data/{path}", {"data": data or {"k": "v"}}))


def token_with(vault, rules, **fields):
    """Return a token without the default policy; `rules` has the capabilities by path, or the rule's whole text."""
    bodies = {
        path: granted if "=" in granted else f"capabilities = {granted.split()}".replace("'", '"')
        for path, granted in rules.items()
    }
    policy = "\n".join(f'path "{path}" {{\n{body}\n}}' for path, body in bodies.items())
    data_of(vault.write("sys/policies/acl/searcher", {"policy": policy}))
    return vault.new_token(policies=["searcher"], no_default_policy=True, **fields).client_token
