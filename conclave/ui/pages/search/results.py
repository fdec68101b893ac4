"""The search page, and the suggestions below the search field of every page: secrets, people, policies and roles.

The API's `sys/search` finds the secrets, a page at a time. Policies and roles (`named.py`), and people and groups, are
looked up separately, and appear only on the first page. To *fold* a text is to bring it into the form that the search
compares, without differences of case (`core/search/entries.py`).
"""

import unicodedata
from collections.abc import Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

from starlette.responses import Response

from conclave.core.search.entries import fold
from conclave.formats.text import clean_value
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import ENTITIES, GROUPS
from conclave.ui import filters
from conclave.ui.client import Permissions
from conclave.ui.context import PageContext
from conclave.ui.forms import references
from conclave.ui.navigation import PERSON
from conclave.ui.pages import answers
from conclave.ui.pages.search.named import policies_and_roles
from conclave.ui.routing import page

SEARCH: Final = "sys/search"
PAGE_RESULTS: Final = 50
SUGGESTIONS: Final = 7
DETAILS_SHOWN_MAX: Final = 5
"""Of the matching keys of one secret, and of its matching metadata."""
MARKED_CHARACTERS_MAX: Final = 512
"""A longer text is cut."""

Marked = list[tuple[str, bool]]
"""The pieces of a text, and whether each matches a word."""


class Hit(NamedTuple):
    """A result as it is shown."""

    path: Marked
    address: str  # empty if the token may only know its name
    key_names: list[Marked]
    metadata: list[Marked]
    more: int  # matching keys and metadata that are not shown
    is_deleted: bool = False


class Hits(NamedTuple):
    """Everything that a search has found, for the templates."""

    shown: Sequence[Hit] = ()  # secrets
    next_after: str = ""  # the cursor of the next page; empty on the last one
    warnings: Sequence[str] = ()
    error: str = ""
    # The folders that a policy grants by `+`, as "apps/+/", but whose names the token cannot list. They were not searched.
    unknown_folders: Sequence[str] = ()
    named: Sequence[Hit] = ()  # policies and roles
    people: Sequence[Hit] = ()  # and groups


@page(SEARCH)
async def search(ctx: PageContext) -> Response:
    query = clean_value(ctx.query.get("query", ""))
    prefix = clean_value(ctx.query.get("path", ""))
    hits = await _find(ctx, query, prefix, PAGE_RESULTS)
    return ctx.render("search/results.html", status=400 if hits.error else 200, query=query, prefix=prefix, hits=hits)


@page(SEARCH, view="folder")
async def search_named_folder(ctx: PageContext) -> Response:
    """Search one of `Hits.unknown_folders`, after the person has typed a name for each `+` in it."""
    path = "".join(clean_value(name).strip("/") + "/" for name in ctx.query.getlist("segment"))
    return ctx.redirect(ctx.url(SEARCH, query=ctx.query.get("query"), path=path))


@page(SEARCH, view="suggestions")
async def suggest(ctx: PageContext) -> Response:
    query = clean_value(ctx.query.get("query", ""))
    return ctx.render("search/suggestions.html", query=query, hits=await _find(ctx, query, "", SUGGESTIONS))


async def _find(ctx: PageContext, query: str, prefix: str, limit: int) -> Hits:
    if not query:
        return Hits()
    fields: dict[str, str | int] = {"query": query, "path": prefix, "limit": limit, "after": ctx.query.get("after", "")}
    try:
        reply = await ctx.api.call("GET", SEARCH, query=fields)
    except InvalidRequest as error:
        return Hits(error=filters.message(error))
    results = reply.data["results"]
    permissions = await ctx.api.permissions(path for each in results for path in _pages_of(each))
    words = [word for each in fold(query).split() if (word := clean_value(each))]
    named: list[str] = []
    is_complete = True
    people: list[Hit] = []
    is_first_page = not fields["after"]
    if is_first_page:
        named, is_complete = await policies_and_roles(ctx, words, prefix, limit)
        people = await _people(ctx, query, words, prefix, limit + 1)  # One extra result shows that there are more.
    warnings = list(reply.warnings)
    if not is_complete:
        warnings.append("There may be more policies and roles; add a word, or a path.")
    if len(people) > limit:
        warnings.append("There are more people and groups; add a word.")
    return Hits(
        shown=[_hit(ctx, each, words, permissions) for each in results],
        next_after=reply.data["next"],
        warnings=warnings,
        unknown_folders=reply.data.get("unknown_folders", ()),
        named=[_plain_hit(path, ctx.url(path), words) for path in named],
        people=people[:limit],
    )


async def _people(ctx: PageContext, query: str, words: list[str], prefix: str, limit: int) -> list[Hit]:
    """Return up to `limit` entities, and as many groups, that the token may list and open."""
    # This uses the same look-up as a form's field that offers entities or groups (`forms/references.py`).
    labels: dict[str, str] = {}  # by the API path of the entity or group
    for reference, suffix in ((ENTITIES, ""), (GROUPS, " (group)")):
        folder = references.list_path(reference)
        if not folder.startswith(prefix):  # The search is limited to another path.
            continue
        options = await references.options_of(ctx, ctx.path, reference, limit, search=query)
        for option in references.worth_offering(reference, options or ()):
            labels[folder + option.id] = option.label + suffix
    # An entity links to the page `PERSON` if the token may open that, so `identity_address` needs that permission, too.
    permissions = await ctx.api.permissions([PERSON, *labels] if labels else [])
    addresses = {path: answers.identity_address(ctx, permissions, path) for path in labels}
    return [_plain_hit(labels[path], address, words) for path, address in addresses.items() if address]


def _plain_hit(text: str, address: str, words: list[str]) -> Hit:
    return Hit(_marked(text, words), address, key_names=[], metadata=[], more=0)


def _pages_of(result: dict[str, Any]) -> list[str]:
    """Return the API paths that show a secret, the best one first."""
    is_versioned = result["version"] == 2  # This is the version of the kv engine, not that of the secret.
    directories = ("data/", "metadata/") if is_versioned else ("",)
    return [result["mount"] + directory + result["path"] for directory in directories]


def _hit(ctx: PageContext, result: dict[str, Any], words: list[str], permissions: Permissions) -> Hit:
    keys = result["matches"]["keys"]
    metadata = [f"{name}: {value}" for name, value in result["matches"]["custom_metadata"].items()]
    readable_addresses = (ctx.url(path) for path in _pages_of(result) if permissions.allows(path, "read"))
    return Hit(
        path=_marked(result["mount"] + result["path"], words),
        address=next(readable_addresses, ""),
        key_names=[_marked(each, words) for each in keys[:DETAILS_SHOWN_MAX]],
        metadata=[_marked(each, words) for each in metadata[:DETAILS_SHOWN_MAX]],
        more=len(keys[DETAILS_SHOWN_MAX:]) + len(metadata[DETAILS_SHOWN_MAX:]),
        is_deleted=result.get("deleted", False),
    )


def _marked(text: str, words: Sequence[str]) -> Marked:
    """Divide a text into the pieces that match one of the folded words, and those that do not.

    Folding changes lengths, so a position in the folded text is not one in the original. Each letter is therefore folded
    alone. For the word "ss", "Maße" is folded to "masse", and becomes [("Ma", False), ("ß", True), ("e", False)].
    """
    if len(text) > MARKED_CHARACTERS_MAX:
        text = text[:MARKED_CHARACTERS_MAX] + "…"
    letters: list[str] = []  # each with its accents
    for character in text:
        if letters and unicodedata.combining(character):
            letters[-1] += character
        else:
            letters.append(character)
    folded = [fold(letter) for letter in letters]
    whole = "".join(folded)
    # For each character of `whole`, this is the index of the letter that it comes from.
    letter_places = [place for place, each in enumerate(folded) for _ in each]
    matching: set[int] = set()
    for word in words:
        start = whole.find(word)
        while start >= 0:
            matching.update(letter_places[start : start + len(word)])
            start = whole.find(word, start + len(word))
    runs = groupby(range(len(letters)), key=lambda place: place in matching)
    return [("".join(letters[place] for place in run), is_match) for is_match, run in runs]
