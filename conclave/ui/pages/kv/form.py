"""The form of the editor for kv secrets: from its fields to a `Draft`, and back to the page.

The editor shows a secret as rows of keys and values, or as JSON. A `Draft` is the edited content. Instead of the stored
values, the form has a *fingerprint* of each, an HMAC. With these, a save can tell which keys somebody else has changed
meanwhile (`draft.py`).
No server stores anything about an edit. The form has all of it, so any node can take the next step, also after a restart.
"""

import base64
import hmac
import re
import secrets
from collections.abc import Mapping
from typing import Any, Final, Literal

import msgspec
from msgspec import Struct
from starlette.responses import Response

from conclave.copying.kv.env_file import EnvFile, warnings_about
from conclave.formats.text import TextError, decode_text
from conclave.sdk.errors import InvalidRequest, TooLarge
from conclave.ui.context import PageContext
from conclave.ui.filters import pretty_json
from conclave.ui.pages.kv.draft import Draft, Row
from conclave.ui.pages.kv.store import Secret, Snapshot, Store, folder_of
from conclave.ui.pages.kv.values import DAMAGED, UNKNOWN, key_in, parse_typed_json

ROWS_MAX: Final = 500
"""Keys in the key/value editor; each has five of a form's fields."""
KEYS_MAX: Final = 5000
"""Keys in the JSON editor; the form has a fingerprint of each."""

# The form's fields for each row, in the order of the arguments of `_row`.
_ROW_FIELDS: Final = ("origin", "key", "value", "type", "stored")


class Start(Struct, frozen=True):
    """The hidden state of the form.

    Attributes:
        mode: "closed" has neither rows nor JSON; a secret with too many keys for rows begins so.
        version: the one that the edit began with, as in a `Snapshot`.
        salt: makes the fingerprints of each edit different.
        base: by key, the fingerprint of the value that the edit began with; see `draft.py`.
    """

    is_new: bool
    mode: Literal["rows", "json", "closed"]
    version: int | None
    salt: str
    base: dict[str, str]


class Editor:
    """One request to the editor.

    Attributes:
        secret: the one that is edited; None for a new one.
        errors: by the field: "name", "json", "dotenv"; "" for the whole form.
        dotenv_warnings: those that `kv import` gives for the .env file of this request.
    """

    def __init__(self, store: Store, secret: Secret | None, start: Start, draft: Draft) -> None:
        self.store = store
        self.secret = secret
        self.mode = start.mode
        self.version = start.version
        self.draft = draft
        self.name = store.ctx.form.get("name", "")
        self.json = store.ctx.form.get("json", "")
        self.dotenv = store.ctx.form.get("dotenv", "")
        self.errors: dict[str, str] = {}
        self.dotenv_warnings: list[str] = []
        self._salt = start.salt

    @classmethod
    def opened(cls, store: Store, secret: Secret | None, snapshot: Snapshot) -> Editor:
        """Begin an edit."""
        _check_size(snapshot.data)
        salt = new_salt(store.ctx)
        draft = Draft.of(fingerprint_key(store.ctx, salt), snapshot.data)
        is_large = len(draft.rows) > ROWS_MAX
        # `base` can stay empty: the draft has the fingerprints, and `render` takes them from there.
        start = Start(
            is_new=secret is None, mode="closed" if is_large else "rows", version=snapshot.version, salt=salt, base={}
        )
        return cls(store, secret, start, draft)

    @classmethod
    def submitted(cls, store: Store, secret: Secret | None, start: Start) -> Editor:
        """Continue an edit; `errors` has what is not understood."""
        editor = cls(store, secret, start, Draft(fingerprint_key(store.ctx, start.salt), start.base, []))
        if start.mode == "json":
            editor._take_json()
        elif start.mode == "rows":
            editor.draft.rows = _rows_in(store.ctx)
            editor._take_dotenv()
        return editor

    def _take_json(self) -> None:
        try:
            data = parse_typed_json(self.json)
        except ValueError as error:
            self.errors["json"] = str(error)
            return
        if isinstance(data, dict):
            _check_size(data)
            self.draft.set_values(data)
        else:
            self.errors["json"] = 'a secret is a JSON object, such as {"password": "…"}'

    def _take_dotenv(self) -> None:
        """Add the values of a .env file to the rows. Its text is pasted, or `static/kv.js` has sent a file as base64."""
        try:
            if chosen := self.store.ctx.form.get("dotenv_file"):
                self.dotenv = decode_text(_from_base64(chosen), ".env")
            file = EnvFile(self.dotenv, ".env")
        except TextError as error:
            self.errors["dotenv"] = error.problem
            return
        if not file.values and self.store.ctx.form.get("action") == "import":
            self.errors["dotenv"] = "there is no line of the form KEY=value"
        elif len(file.values.keys() | {row.key for row in self.draft.rows}) > ROWS_MAX:
            self.errors["dotenv"] = f"this editor takes at most {ROWS_MAX} keys"
        else:
            # Rows with other keys stay. Each existing row that gets a value from the file gets this note.
            self.draft.set_values(file.values, "Replaced from the .env file.")
            for key, value in file.values.items():
                self.dotenv_warnings += [*file.sentences(key), *warnings_about(key, value)]
            self.dotenv = ""

    def show_as_json(self, stored: Mapping[str, Any]) -> bool:
        """Change to the JSON editor, with all values; False if one is invalid, or the token may not read it."""
        data = self.draft.data(stored)
        if data is None or UNKNOWN in data.values():
            return False
        self.json = pretty_json(data)
        self.mode = "json"
        return True

    def render(self, status: int = 200, **values: Any) -> Response:
        """Return the editor's page. `conflict`, `may_exist` or `taken` in `values` tells why a save was rejected."""
        start = Start(
            is_new=self.secret is None,
            mode=self.mode,
            version=self.version,
            salt=self._salt,
            base=dict(self.draft.base),
        )
        return self.store.ctx.render(
            "kv/editor.html",
            status=status,
            editor=self,
            store=self.store,
            secret=self.secret,
            start=msgspec.json.encode(start).decode(),
            blank=Row(),
            folder=folder_of(self.store.ctx.path.removeprefix(self.store.path("data", ""))),
            **{"conflict": None, "may_exist": False, "taken": None} | values,
        )


def start_in(ctx: PageContext) -> Start:
    """Return the hidden state of the submitted form."""
    try:
        return msgspec.json.decode(ctx.form.get("start", ""), type=Start)
    except msgspec.DecodeError:
        raise InvalidRequest(DAMAGED) from None


def new_salt(ctx: PageContext) -> str:
    """Return the salt for a form, as "EPOCH.RANDOM".

    The key of the fingerprints is derived from that of the cookies, which is rotated. The epoch tells which cookie key the
    form began with, so that the form outlasts a rotation.
    """
    keys = ctx.cookies.keys
    assert keys is not None, "the page is authenticated"
    return f"{keys.epoch}.{secrets.token_urlsafe(12)}"


def fingerprint_key(ctx: PageContext, salt: str) -> bytes:
    """Return a key for one edit of one secret. It does not depend on the token, so an edit outlasts a new login."""
    purpose = msgspec.json.encode(["kv fingerprints", ctx.namespace, ctx.path, salt])
    keys = ctx.cookies.keys
    assert keys is not None, "the page is authenticated"
    epoch = salt.rpartition(".")[0]
    # If the key of the form's epoch is gone, no fingerprint matches, as if somebody else had changed every value.
    return hmac.digest(keys.by_epoch.get(epoch) or keys.newest, purpose, "sha256")


def _check_size(data: Mapping[str, Any]) -> None:
    if len(data) > KEYS_MAX:
        raise TooLarge(f"the editor takes at most {KEYS_MAX} keys; use the command line")


def _rows_in(ctx: PageContext) -> list[Row]:
    columns = [ctx.form.getlist(name) for name in _ROW_FIELDS]
    if any(len(column) != len(columns[0]) for column in columns):
        raise InvalidRequest(DAMAGED)
    rows = (_row(*fields) for fields in zip(*columns, strict=True))
    return [row for row in rows if not _is_blank(row)]


def _is_blank(row: Row) -> bool:
    """Whether a row is new, and nothing was typed into it."""
    return row.origin is None and not row.key and not row.text


def _row(origin_field: str, key: str, text: str, kind: str, stored: str) -> Row:
    """Return a submitted row. `origin_field` names the stored key that it came from, and is empty for a new row.

    `stored` is "keep" if the page did not show the value. The value then stays, unless the person has typed a new one.
    """
    origin = key_in(origin_field) if origin_field else None
    if origin is not None and key == re.sub(r"[\r\n]", "", origin).replace("\0", "\ufffd"):
        key = origin  # The key is unchanged: a form's field cannot hold a line break or a NUL.
    is_kept = origin is not None and stored == "keep" and not text
    return Row(key, origin, text=None if is_kept else text, is_json=kind == "json")


def _from_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise InvalidRequest(DAMAGED) from None
