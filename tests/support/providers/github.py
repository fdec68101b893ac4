"""A mock of the four paths of GitHub's REST API that the github method reads."""

import time
from contextlib import contextmanager

from tests.support.outside import outside_server

TOKEN = "ghp_canary"
ACME, OTHER = {"id": 42, "login": "acme"}, {"id": 7, "login": "other"}


def team(name, slug="", organization=ACME):
    return {"id": 1, "name": name, "slug": slug or name, "organization": organization}


class GitHub:
    """The user Ada. `failures` are sent first, one for each request; an `OSError` closes the connection."""

    def __init__(self):
        self.token, self.failures, self.page_seconds = TOKEN, [], 0
        self.needs_saml = []  # the organizations for which the token is not authorized
        self.known = [ACME, OTHER]
        self.organizations = [OTHER, ACME]
        self.teams = [team("Platform Team", "platform-team"), team("ops"), team("admins", organization=OTHER)]
        self.address, self.asked = "", []

    def respond(self, asked):
        if self.failures:
            if isinstance(failure := self.failures.pop(0), OSError):
                raise failure
            return failure
        if asked.path.startswith("/orgs/"):
            found = [each for each in self.known if f"/orgs/{each['login']}" == asked.path.lower()]
            return (200, found[0]) if found else (404, {"message": "Not Found"})
        if asked.headers.get("authorization") != f"Bearer {self.token}":
            return 401, {"message": "Bad credentials"}
        if asked.path == "/user":
            return 200, {"id": 1, "login": "Ada"}
        items = {"/user/orgs": self.organizations, "/user/teams": self.teams}[asked.path]
        if asked.path == "/user/orgs" and self.token.startswith("github_pat_"):
            return 200, []
        items = [each for each in items if each.get("organization", each) not in self.needs_saml]
        withheld = ",".join(str(each["id"]) for each in self.needs_saml)
        notice = {"X-GitHub-SSO": f"partial-results; organizations={withheld}"} if withheld else {}
        time.sleep(self.page_seconds)  # GitHub's latency
        page, size = int(asked.query.get("page", 1)), min(100, int(asked.query.get("per_page", 30)))
        links = {"prev": page - 1} if page > 1 else {}
        links |= {"next": page + 1, "last": -(-len(items) // size)} if len(items) > page * size else {}
        url = f"{self.address}{asked.path}?per_page={size}"
        header = ", ".join(f'<{url}&page={number}>; rel="{name}"' for name, number in links.items())
        return 200, items[(page - 1) * size : page * size], notice | ({"Link": header} if header else {})


@contextmanager
def github_server():
    github = GitHub()
    with outside_server(github.respond) as server:
        github.address, github.asked = server.address, server.asked
        yield github
