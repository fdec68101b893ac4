"""Renders the Jinja templates of the web interface. Every value is escaped, and an unknown name is an error.

A template is compiled at its first use, in a thread, so that the event loop is not blocked. So a handler only returns a
`Page` with the template's name and values. `dispatch.py` then awaits `rendered`, which fills in the body.
"""

import asyncio
import re
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import jinja2
from starlette.responses import HTMLResponse, Response

from conclave.ui.assets import asset_address
from conclave.ui.filters import FILTERS

_DIRECTORY: Final = Path(__file__).with_name("templates")
_COMPILED: Final[set[str]] = set()  # the templates that are compiled, together with all templates that they use
ENVIRONMENT: Final = jinja2.Environment(
    loader=jinja2.FileSystemLoader(_DIRECTORY),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    auto_reload=False,
)
ENVIRONMENT.filters |= {**FILTERS, "url_path": quote}
ENVIRONMENT.globals["asset"] = asset_address


class Page(HTMLResponse):
    """A response that gets its body from `rendered`."""

    def __init__(self, template: str, values: dict[str, Any], status: int = 200) -> None:
        super().__init__(status_code=status)
        self.template = template
        self.values = values


async def rendered(response: Response) -> Response:
    """Return the response of a handler, ready to be sent."""
    if isinstance(response, Page):
        if response.template not in _COMPILED:
            await asyncio.to_thread(_compile, response.template)
        response.body = ENVIRONMENT.get_template(response.template).render(response.values).encode()
        response.headers["content-length"] = str(len(response.body))
    return response


def _compile(template: str) -> None:
    ENVIRONMENT.get_template(template)  # This compiles it, and the environment caches the result.
    # Jinja would compile the templates that this one extends, includes or imports only while rendering, on the event loop.
    # So they are compiled now, too. Each quoted name that ends in ".html" counts as one.
    source = (_DIRECTORY / template).read_text("utf-8")
    for used in set(re.findall(r'"([\w/-]+\.html)"', source)) - _COMPILED:
        _compile(used)
    _COMPILED.add(template)
