"""The stylesheet, the script and the logo of the web interface.

All `.css` files in `static/` are joined into one stylesheet, and all `.js` files into one script. So a page loads them with
two requests.
"""

import hashlib
from pathlib import Path
from typing import Final, NamedTuple

from starlette.responses import Response

from conclave.ui.addresses import ROOT

DIRECTORY: Final = Path(__file__).with_name("static")
PATH: Final = "sys/static/"


class Asset(NamedTuple):
    content: bytes
    media_type: str
    version: str  # a hash of the content. It is part of the address, so browsers can cache the asset forever.


def _joined(pattern: str, media_type: str) -> Asset:
    # `base.css` or `base.js` comes first, because False sorts before True. The other files follow by name.
    files = sorted(DIRECTORY.glob(pattern), key=lambda file: (file.stem != "base", file.name))
    content = b"\n".join(file.read_bytes() for file in files)
    return Asset(content, media_type, hashlib.sha256(content).hexdigest()[:12])


ASSETS: Final = {
    "app.css": _joined("*.css", "text/css"),
    "app.js": _joined("*.js", "text/javascript"),
    "logo.svg": _joined("logo.svg", "image/svg+xml"),
}


def asset_address(name: str) -> str:
    return f"{ROOT}{PATH}{name}?v={ASSETS[name].version}"


def asset_response(name: str, version: str) -> Response:
    """Return an asset for a request that names this `version`.

    During an upgrade, the page may come from a node with another version. The browser must not cache this node's content
    under that version's address.
    """
    asset = ASSETS[name]
    caching = "public, max-age=31536000, immutable" if version == asset.version else "no-store"
    return Response(asset.content, media_type=asset.media_type, headers={"cache-control": caching})
