"""Search in the key/value engines: find. It needs `sys/search`, which Vault and OpenBao do not have."""

from http import HTTPStatus
from typing import Any, Final

from conclave.cli.command import ANY_NUMBER, FORMAT, Call, command, doing
from conclave.cli.flags import Flag, Kind
from conclave.cli.kv_paths import MOUNT
from conclave.cli.output import show_document, show_secret, show_warnings
from conclave.cli.table import table
from conclave.client.errors import EXIT_OK, EXIT_SERVER, Rejected, ServerError, UsageError
from conclave.client.responses import Secret, secret_of

PAGE_RESULTS: Final = 1000
"""The most that a server returns at once."""
NO_SEARCH: Final = "this server has no search; it needs a newer Conclave. `conclave kv scan` lists all paths of a mount"
MAYBE_NO_SEARCH: Final = "A policy denies sys/search, or this server has no search: Vault and OpenBao deny it."


@command(
    "kv find [options] WORD...",
    FORMAT,
    MOUNT._replace(help="Search only the engine at this mount path."),
    Flag("path", "Search only paths that start with this; they include the mount, unless -mount is given."),
    Flag("limit", "The maximum number of results; all by default.", Kind.INTEGER),
    arguments=(1, ANY_NUMBER),
)
def find(call: Call) -> int:
    """Find secrets that have all words in their path, key names or custom metadata; values are not searched.

    $ conclave kv find orders password
    $ conclave kv find -mount=secret -path=shop/ password
    """
    mount = call.flags.text("mount").strip("/ ")
    path = call.flags.text("path")
    limit = call.flags.integer("limit")
    if limit < 0:
        raise UsageError("-limit must not be negative")
    search = {"query": " ".join(call.arguments), "path": f"{mount}/{path.lstrip('/')}" if mount else path}
    results: list[dict[str, Any]] = []
    warnings: list[str] = []
    after = ""  # where the next page begins, as the server has named it
    while True:
        wanted = min(limit - len(results), PAGE_RESULTS) if limit else PAGE_RESULTS  # A limit of 0 means all.
        with doing("Error searching"):
            page = _page(call, search | {"limit": str(wanted), "after": after})
        if page.wrap_info is not None:  # A wrapped response shows neither its results nor the next page.
            return show_secret(call, page)
        results += page.data["results"]
        warnings += page.warnings or []
        warnings += (_advice(folder, mount) for folder in page.data.get("unknown_folders", ()))
        after = page.data.get("next")
        if not after or len(results) == limit:
            break
    if after and call.format == "table":
        warnings.append(f"There are more than {limit} results.")
    return _show(call, results, list(dict.fromkeys(warnings)))


def _advice(folder: str, mount: str) -> str:
    """Explain how to search a folder that a policy grants with the wildcard "+", such as "teams/+/"."""
    path = "/".join("NAME" if name == "+" else name for name in folder.removeprefix(f"{mount}/").split("/"))
    return f"Your policies grant folders at {folder} that you may not list. To search one, add -path={path}"


def _page(call: Call, fields: dict[str, str]) -> Secret:
    """Fetch one page of results. Explain the responses that may come from a server without `sys/search`."""
    given = {name: text for name, text in fields.items() if text}
    try:
        page = secret_of(call.client.fetch("GET", "sys/search", params=given))
    except Rejected as error:
        said = " ".join(error.messages)
        if "unsupported path" in said or "only available in root namespace" in said:
            raise ServerError(NO_SEARCH) from None
        is_denied = error.status == HTTPStatus.FORBIDDEN and "invalid token" not in said
        if is_denied and call.client.settings.token:
            error.args = (f"{str(error).rstrip()}\n\n{MAYBE_NO_SEARCH}",)
        raise
    has_results = isinstance(page.data, dict) and isinstance(page.data.get("results"), list)
    if page.wrap_info is None and not has_results:
        raise ServerError(NO_SEARCH)
    return page


def _show(call: Call, results: list[dict[str, Any]], warnings: list[str]) -> int:
    is_shown = show_document(call, results)  # as JSON or YAML
    if results and not is_shown:
        call.out(table(["Path", "Keys", "Custom Metadata"], [_row(result) for result in results]))
    show_warnings(call, warnings)
    if not results and call.format == "table":
        raise ServerError("No secret found")
    return EXIT_OK if results else EXIT_SERVER


def _row(result: dict[str, Any]) -> list[str]:
    """Return the path of a result, and the keys and metadata that match."""
    matches = result["matches"]
    metadata = (f"{name}={text}" for name, text in matches["custom_metadata"].items())
    keys = (key if key.isprintable() else repr(key) for key in matches["keys"])
    return [result["mount"] + result["path"], ", ".join(keys), ", ".join(metadata)]
