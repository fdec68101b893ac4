"""Renders one template, with the functions that reach outside it: `secret`, `secrets`, `pkiCert`, `file`, `writeToFile`.

`writeToFile` only collects its files. They are written once the whole template has rendered, so a failure leaves no key
without its certificate. These files are called *side files*, as opposed to the template's destination.

After a restart, `pkiCert` reuses the certificate in the destination. The key may be in a side file, whose name only the
template knows. So a *trial* rendering, with placeholders instead of the key and the authorities, finds out where they go.
"""

import dataclasses
import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any, Final, NamedTuple

from conclave.agent import files
from conclave.agent.config import AnyTemplate, FileTemplate
from conclave.agent.errors import AgentError
from conclave.agent.templates.functions import FUNCTIONS
from conclave.agent.templates.functions.containers import Scratch
from conclave.agent.templates.queries import Query
from conclave.agent.threads import described
from conclave.agent.upstream import Document
from conclave.formats.documents.json_text import scalar
from conclave.formats.gotemplate import Record, Template, TemplateError
from conclave.formats.gotemplate.budget import AGENT_BUDGET
from conclave.formats.gotemplate.values import Number, Receiver, bytes_of

_QUOTED_VALUE: Final = re.compile(r"(range can't iterate over|non-comparable type) .*", re.DOTALL)
"""Go's messages that end with a value, which may be a secret."""
_PLACEHOLDER: Final = "PART-OF-A-CERTIFICATE"
# The data that `pkiCert` gets in a trial rendering.
_TRIAL: Final = {
    "certificate": "-",
    "private_key": _PLACEHOLDER,
    "issuing_ca": _PLACEHOLDER,
    "ca_chain": [_PLACEHOLDER],
}


class _SideFile(NamedTuple):
    content: bytes
    mode: int
    user: str
    group: str
    is_appended: bool


class _Certificate(Record, Receiver):
    """The result of `pkiCert`; its fields are also found below `.Data`."""

    def methods(self) -> Mapping[str, Callable[..., Any]]:
        return {"Data": lambda: self}


class Rendering:
    """One run of a template's text.

    Args:
        get: returns the response to a *query*, which is one input of the template, such as a secret or a file (`queries.py`).

    Attributes:
        used: the queries that the template has made so far.
        is_parsed: whether the text could be parsed. After a failure, it tells whether the template itself is invalid.
    """

    def __init__(self, settings: AnyTemplate, text: str, get: Callable[[Query], Document]) -> None:
        self.used: set[Query] = set()
        self.is_parsed = False
        self._settings = settings
        self._text = text
        self._get = get
        self._side_files: dict[Path, _SideFile] = {}
        # None means that `_find_side_paths` has yet to run. A template without `writeToFile` needs no such search.
        self._side_paths: tuple[str, ...] | None = None if "writeToFile" in text else ()

    def render(self) -> bytes:
        """Return the output.

        Raises:
            AgentError: the template is invalid, or fails with these secrets.
        """
        settings = self._settings
        try:
            self._template = Template.parse(
                self._text,
                self._functions(),
                name=settings.source or "contents",
                delimiters=(settings.left_delimiter, settings.right_delimiter),
                is_strict=settings.error_on_missing_key,
                budget=AGENT_BUDGET,
            )
            self.is_parsed = True
            return bytes_of(self._template.render(None))
        except TemplateError as error:
            raise AgentError(_QUOTED_VALUE.sub(r"\1 (value hidden)", str(error))) from None
        except (ArithmeticError, LookupError, RecursionError, TypeError, ValueError) as error:
            raise AgentError(f"a function cannot handle its arguments: {described(error)}") from None

    def write_side_files(self) -> bool:
        """Write the files of `writeToFile`; return whether a file was replaced with other content.

        Raises:
            AgentError: one cannot be written.
        """
        has_changed = False
        for path, file in self._side_files.items():
            try:
                before = path.read_bytes() if file.is_appended and path.is_file() else b""
            except OSError as error:
                raise AgentError(f"cannot append to {path}: {error.strerror}") from error
            is_new = files.write(
                path, before + file.content, file.mode, file.user, file.group, creates_directories=True
            )
            has_changed |= is_new and not file.is_appended
        return has_changed

    def _functions(self) -> dict[str, Callable[..., Any]]:
        scratch = Scratch()
        functions: dict[str, Callable[..., Any]] = {
            **FUNCTIONS,
            "executeTemplate": self._execute,
            "file": self._file,
            "pkiCert": self._certificate,
            "scratch": lambda: scratch,
            "secret": self._secret,
            "secrets": self._secrets,
            "writeToFile": self._write_to_file,
        }
        for pattern in self._settings.function_denylist:
            for name in functions:
                if fnmatchcase(name, pattern):
                    functions[name] = _denied
        return functions

    def _respond(self, query: Query) -> Document:
        if not query.path:
            raise ValueError("the path is empty")
        self.used.add(query)
        return self._get(query)

    def _secret(self, path: str, *pairs: str) -> Record:
        return _secret_record(self._respond(Query("write" if pairs else "read", _clean(path), _fields(pairs))))

    def _secrets(self, path: str) -> list[str]:
        data = self._respond(Query("list", _clean(path))).get("data") if path else None
        return sorted((data or {}).get("keys") or ())

    def _certificate(self, path: str, *pairs: str) -> Record:
        # Only the template's first certificate can be reused from the destination: with several, the file does not tell
        # which call of `pkiCert` each belongs to. A query without a `destination` reuses nothing from a file.
        certificates = [each for each in self.used if each.kind == "certificate"]
        is_first = all((each.path, each.fields) == (_clean(path), _fields(pairs)) for each in certificates)
        destination = self._settings.destination if is_first and isinstance(self._settings, FileTemplate) else ""
        side_paths: tuple[str, ...] = ()
        if destination:
            if self._side_paths is None:
                self._side_paths = self._find_side_paths()
            side_paths = self._side_paths
        # A certificate is reused only with the parts that the template needs. A search for their fields in its text tells
        # which those are.
        query = Query(
            "certificate",
            _clean(path),
            _fields(pairs),
            destination,
            needs_key=".Key" in self._text,
            side_paths=side_paths,
            needs_authority=".CA" in self._text,
        )
        data = self._respond(query).get("data") or {}
        if not data.get("certificate"):
            raise ValueError("the response has no certificate")
        return _Certificate(
            Cert=_pem(data["certificate"]),
            Key=_pem(data.get("private_key")),
            CA=_pem(data.get("issuing_ca")),
            CAChain=[_pem(each) for each in data.get("ca_chain") or ()],
        )

    def _find_side_paths(self) -> tuple[str, ...]:
        """Return the files that get the key or the authorities of the first certificate.

        A template can compute their names, so it runs with placeholders. That sends no request, and writes no file.
        """

        def get(query: Query) -> Document:
            if query in self.used:
                return self._get(query)
            is_first_certificate = bool(query.destination)
            return {"data": _TRIAL if is_first_certificate else {}}

        trial = Rendering(self._settings, self._text, get)
        trial._side_paths = ()  # The trial must not start a trial of its own.
        with suppress(AgentError):  # If a part is not found, a new certificate is issued.
            trial.render()
        return tuple(str(path) for path, file in trial._side_files.items() if _PLACEHOLDER.encode() in file.content)

    def _file(self, path: str) -> str:
        return str(self._respond(Query("file", self._in_sandbox(path.strip())))["text"]) if path else ""

    def _write_to_file(self, path: str, user: str, group: str, mode: str, first: str, *rest: str) -> str:
        # The flags are optional, and the text is always the last argument.
        flags, text = (first, rest[-1]) if rest else ("", first)
        if not re.fullmatch("0*[0-7]{1,4}", mode):
            raise ValueError('expected a file mode like "0640"')
        file = Path(os.path.realpath(self._in_sandbox(path)))
        if "newline" in flags:
            text += "\n"
        content = bytes_of(text)
        is_appended = "append" in flags
        if is_appended and (earlier := self._side_files.get(file)):
            # Both calls become one write. The earlier call decides whether that write keeps the file's present content.
            content = earlier.content + content
            is_appended = earlier.is_appended
        self._side_files[file] = _SideFile(content, int(mode, 8), user, group, is_appended)
        return ""

    def _in_sandbox(self, path: str) -> str:
        sandbox = self._settings.sandbox_path
        if sandbox and not Path(os.path.realpath(path)).is_relative_to(os.path.realpath(sandbox)):
            raise ValueError(f"'{path}' is outside of sandbox")
        return path

    def _execute(self, name: str, data: Any = None) -> str:
        if name not in self._template.bodies:
            raise ValueError(f'template "{name}" not defined')
        return dataclasses.replace(self._template, name=name).render(data)


def _denied(*_arguments: Any) -> str:
    raise ValueError("function is disabled")


def _clean(path: str) -> str:
    return path.strip().strip("/")


def _pem(text: str | None) -> str:
    return text.strip() + "\n" if text else ""


def _fields(pairs: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    """Parse "name=value" arguments; the last value of a name applies. Sorting makes the order irrelevant to a query."""
    parts = [pair.partition("=") for pair in pairs if pair]
    if not all(mark for _, mark, _ in parts):
        raise ValueError("each argument after the path must be a k=v pair")
    return tuple(sorted({name.strip(): value.strip() for name, _, value in parts}.items()))


def _secret_record(response: Document) -> Record:
    secret = Record(
        RequestID=response.get("request_id", ""),
        LeaseID=response.get("lease_id", ""),
        LeaseDuration=response.get("lease_duration", 0),
        Renewable=response.get("renewable", False),
        Data=_with_numbers(response.get("data") or {}),
        Warnings=response.get("warnings") or [],
        Auth=None,
        WrapInfo=None,
    )
    if auth := response.get("auth"):
        secret["Auth"] = Record(
            ClientToken=auth.get("client_token"),
            Accessor=auth.get("accessor"),
            Policies=auth.get("policies"),
            Metadata=auth.get("metadata"),
            LeaseDuration=auth.get("lease_duration"),
            Renewable=auth.get("renewable"),
        )
    if wrapping := response.get("wrap_info"):
        secret["WrapInfo"] = Record(
            Token=wrapping.get("token"),
            TTL=wrapping.get("ttl"),
            CreationTime=wrapping.get("creation_time"),
            WrappedAccessor=wrapping.get("wrapped_accessor", ""),
        )
    return secret


def _with_numbers(value: Any) -> Any:
    """Return a copy, which templates may change, with numbers as Go's client decodes them."""
    if isinstance(value, dict):
        return {key: _with_numbers(each) for key, each in value.items()}
    if isinstance(value, list):
        return [_with_numbers(each) for each in value]
    if isinstance(value, int | float) and not isinstance(value, bool):
        return Number(scalar(value, none=""))
    return value
