"""Renders templates. Every value is escaped, and an unknown name is an error."""

from pathlib import Path
from typing import Any, Final
from urllib.parse import quote

import jinja2

from conclave.api.ui.assets import asset_address
from conclave.api.ui.filters import FILTERS

ENVIRONMENT: Final = jinja2.Environment(
    loader=jinja2.FileSystemLoader(Path(__file__).with_name("templates")),
    autoescape=True,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
    auto_reload=False,
)
ENVIRONMENT.filters |= {**FILTERS, "url_path": quote}
ENVIRONMENT.globals["asset"] = asset_address


def render(template: str, values: dict[str, Any]) -> str:
    return ENVIRONMENT.get_template(template).render(values)
