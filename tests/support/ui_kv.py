"""Secrets in any of the three engines, and their editor as a browser submits it."""

import json
import re
from html.parser import HTMLParser
from types import SimpleNamespace
from urllib.parse import quote

from tests.support.fakes import data_of
from tests.support.pages import Inputs
from tests.support.ui import links_of

VALUE = "value-that-stays-hidden"


def policy(mount, capabilities_by_path):
    """Return rules for paths below a mount; the capabilities of each are separated by spaces."""
    return "\n".join(
        f'path "{mount}/{path}" {{ capabilities = {json.dumps(capabilities.split())} }}'
        for path, capabilities in capabilities_by_path.items()
    )


def put(vault, *paths, **data):
    """Write secrets at API paths of a node in memory."""
    data = data or {"password": VALUE}
    for path in paths:
        data_of(vault.write(path, {"data": data} if "/data/" in path else data))


def forms_of(page, action):
    """Return the fields of each form of a page that runs an action."""
    forms = re.findall(r"<form.*?</form>", page.text, re.DOTALL)
    fields = (Inputs(SimpleNamespace(text=f"<main>{each}")).values for each in forms)
    return [each for each in fields if each.get("action") == action]


class Stored:
    """One secret, through the API."""

    def __init__(self, site, mount, name="app", *, is_versioned=True):
        self.site = site
        self.is_versioned = is_versioned
        self.path = f"{mount}/{'data/' * is_versioned}{quote(name)}"
        self.metadata_path = f"{mount}/metadata/{quote(name)}"

    def put(self, data):
        self.site.api("POST", self.path, {"data": data} if self.is_versioned else data)
        return self

    @property
    def data(self):
        found = self.site.read(self.path)
        return found["data"] if self.is_versioned else found

    @property
    def metadata(self):
        return self.site.read(self.metadata_path)


class OpenEditor(HTMLParser):
    """The form of an editor's page: its `rows`, and its other `fields`."""

    def __init__(self, person, response):
        super().__init__()
        self.person, self.response = person, response
        self.fields, self.rows = {}, []
        self._address, self._target, self._name = "", None, ""
        self.feed(response.text)

    @classmethod
    def at(cls, person, path, view="edit"):
        response = person.get(f"{path}{'&' if '?' in path else '?'}view={view}")
        assert response.status_code == 200, response.text
        return cls(person, response)

    def handle_starttag(self, tag, attrs):
        given = dict(attrs)
        if tag == "form" and "editor" in (given.get("class") or ""):
            self._address, self._target = given["action"], self.fields
        elif self._target is None:
            return
        elif tag == "li":
            self._target = {}
            self.rows.append(self._target)
        elif tag in ("input", "textarea", "select") and "name" in given:
            self._name = given["name"] if tag != "input" else ""
            if given.get("type") != "checkbox" or "checked" in given:
                self._target[given["name"]] = given.get("value") or ""
        elif tag == "option" and ("selected" in given or given["value"] == "text"):
            self._target[self._name] = given["value"]

    def handle_data(self, data):
        if self.lasttag == "textarea" and self._name:
            self._target[self._name] += data.removeprefix("\n")

    def handle_endtag(self, tag):
        self._name = "" if tag == "textarea" else self._name
        if tag == "form":
            self._target = None
        elif tag == "li" and self._target is not None:
            self._target = self.fields
        elif tag == "template" and self._target is not None:
            self._blank = self.rows.pop()

    def row(self, key):
        return next(row for row in self.rows if row["key"] == key)

    def add(self, key, value, **more):
        self.rows.append(self._blank | {"key": key, "value": value, **more})
        return self

    def press(self, action="save", **fields):
        """Submit the form, and return the next page, which may be an editor again."""
        columns = {name: [row[name] for row in self.rows] for name in (self.rows[0] if self.rows else ())}
        address = self.person.base_url.join(self._address)
        data = {**self.fields, **columns, "action": action, **fields}
        return OpenEditor(self.person, self.person.post(address, data=data))

    def confirm_exact(self):
        """Save again, with the values confirmed that have something invisible."""
        return self.press(exact=re.findall(r'name="exact" value="(\w+)"', self.response.text))

    @property
    def status(self):
        return self.response.status_code


def crawl(person, mount):
    """Follow all links within a mount; return the pages by their addresses."""
    pages, waiting = {}, [f"/ui/{mount}/"]
    while waiting:
        address = waiting.pop()
        if address not in pages:
            pages[address] = person.get(person.base_url.join(address))
            waiting += [link for link in links_of(pages[address]) if link.startswith(f"/ui/{mount}/")]
    return pages
