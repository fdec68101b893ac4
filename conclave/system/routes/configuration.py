"""sys/config: CORS, headers of the user interface, audited request headers, and reloading a node.

`core/state/cluster_settings.py` has the settings. Source: Vault's API pages "sys/config/cors", "sys/config/ui" and
"sys/config/auditing"; messages recorded from a real server.
"""

from dataclasses import dataclass
from typing import Annotated, Any

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.state.cluster_settings import (
    AUDITED_BY_DEFAULT,
    CORS_HEADERS,
    Cors,
    HeaderNames,
    Settings,
    UiHeaders,
    check_header_name,
    check_header_value,
)
from conclave.core.state.view import AREA_SETTINGS
from conclave.sdk.engine import Context, Response, Works, operation
from conclave.sdk.errors import InvalidRequest, NotFound
from conclave.sdk.fields.marks import HIDDEN, REQUESTED, read_with
from conclave.sdk.hints import hints
from conclave.sdk.listing import Page, list_keys
from conclave.system.lifecycle.provided import Provided


class CorsFields(Struct):
    """The web pages that may send requests."""

    # `HIDDEN` keeps a field out of the web interface's forms. The API still accepts it.
    enable: Annotated[bool, Meta(description="Whether to allow cross-origin requests."), HIDDEN] = True
    allowed_origins: Annotated[
        list[str], Meta(description="Required. Origins such as `https://a.example`, or `*` alone.")
    ] = []
    allowed_headers: Annotated[
        list[str],
        Meta(description="Further request headers to allow; only the API's own by default."),
        # Reads add these headers to the list, so a form must not write them back.
        read_with(CORS_HEADERS),
    ] = []
    allow_credentials: Annotated[bool, Meta(description="Whether browsers may send cookies and certificates.")] = False


class AuditedHeader(Struct):
    """How a request header is audited."""

    hmac: Annotated[bool, Meta(description="Whether the header's value is hashed.")] = False


class HeaderValues(Struct):
    values: Annotated[list[str], Meta(description="Required. The header's values.")] = []
    multivalue: Annotated[bool, Meta(description="No effect: all values are always stored."), HIDDEN] = False


class HeaderQuery(Struct):
    """Options for reading a header."""

    # With `REQUESTED`, the web interface always sets this option.
    multivalue: Annotated[bool, Meta(description="Show all values instead of the first."), REQUESTED] = False


@dataclass
class ConfigurationOperations:
    """The part of `sys/` with settings of the whole server."""

    provided: Provided

    @operation(
        "config/reload/{subsystem}",
        update=True,
        sudo=True,
        is_local=True,
        works=Works.ON_SECONDARY | Works.ON_UNCHECKED_STATE,
    )
    @hints(title="Reload the configuration")
    async def reload(self, ctx: Context, subsystem: str) -> Response:
        """Reload a part of this node's configuration: `listener`, `audit` or `settings`."""
        del ctx
        await self.provided.reload_configuration(subsystem)
        return Response()

    # web pages

    @operation("config/cors", read=True, sudo=True)
    def read_cors(self, ctx: RequestContext) -> Response:
        """Show the settings for cross-origin requests."""
        cors = _settings(ctx).cors
        if not cors.allowed_origins:
            # `is_doubled` repeats each key of `data` at the top level of the response.
            return Response({"enabled": False}, is_doubled=True)
        shown = {
            "allow_credentials": cors.allow_credentials,
            "allowed_headers": [*CORS_HEADERS, *cors.allowed_headers],
            "allowed_origins": cors.allowed_origins,
            "enabled": True,
        }
        return Response(shown, is_doubled=True)

    @operation("config/cors", update=CorsFields, sudo=True)
    def write_cors(self, ctx: RequestContext, body: CorsFields) -> Response:
        """Replace the settings for cross-origin requests."""
        if not body.enable:
            _settings(ctx).cors = Cors()
            return Response()
        if not body.allowed_origins:
            raise InvalidRequest(_failed("at least one origin or the wildcard must be provided"))
        if "*" in body.allowed_origins and len(body.allowed_origins) > 1:
            raise InvalidRequest(_failed("to allow all origins the '*' must be the only value for allowed_origins"))
        for origin in body.allowed_origins:
            check_header_value("allowed_origins", origin)
        for name in body.allowed_headers:
            check_header_name(name)
        _settings(ctx).cors = Cors(body.allowed_origins, body.allowed_headers, body.allow_credentials)
        return Response()

    @operation("config/cors", delete=True, sudo=True)
    @hints(title="Turn off", destroys="Pages of other origins can no longer call the API.")
    def delete_cors(self, ctx: RequestContext) -> Response:
        """Reject all cross-origin requests."""
        _settings(ctx).cors = Cors()
        return Response()

    # headers in audit records

    @operation("config/auditing/request-headers", read=True, sudo=True)
    @hints(title="Audited request headers", lists="data.headers")
    def list_audited_headers(self, ctx: RequestContext) -> Response:
        """List the request headers in audit records."""
        hashed = _settings(ctx).audited_headers.with_defaults
        return Response({"headers": {name: {"hmac": hashed[name]} for name in sorted(hashed)}}, is_doubled=True)

    @operation("config/auditing/request-headers/{header}", read=True, sudo=True)
    def read_audited_header(self, ctx: RequestContext, header: str) -> Response:
        """Show how a request header is audited."""
        is_hashed = _settings(ctx).audited_headers.with_defaults.get(header.lower())
        if is_hashed is None:
            raise InvalidRequest("Could not find header in config")
        return Response({header: {"hmac": is_hashed}}, is_doubled=True)

    @operation("config/auditing/request-headers/{header}", update=AuditedHeader, sudo=True)
    def write_audited_header(self, ctx: RequestContext, header: str, body: AuditedHeader) -> Response:
        """Include a request header in audit records."""
        check_header_name(header)
        settings = _settings(ctx)
        before = settings.audited_headers
        settings.audited_headers = HeaderNames(before.hashed | {header.lower(): body.hmac}, before.deleted)
        return Response()

    @operation("config/auditing/request-headers/{header}", delete=True, sudo=True)
    def delete_audited_header(self, ctx: RequestContext, header: str) -> Response:
        """Remove a request header from audit records."""
        settings = _settings(ctx)
        before = settings.audited_headers
        removed = header.lower()
        left = {name: is_hashed for name, is_hashed in before.hashed.items() if name != removed}
        # Some headers are audited without being stored. Such a default stays off only while it is listed in `deleted`.
        deleted = [name for name in AUDITED_BY_DEFAULT if name == removed or name in before.deleted]
        settings.audited_headers = HeaderNames(hashed=left, deleted=deleted)
        return Response()

    # headers of the interface

    @operation("config/ui/headers", list=Page, sudo=True)
    @hints(title="Response headers")
    def list_ui_headers(self, ctx: RequestContext, body: Page) -> Response:
        """List the headers of responses below /ui/."""
        return list_keys(sorted(_settings(ctx).ui_headers.values), body)

    @operation("config/ui/headers/{header}", read=HeaderQuery, sudo=True)
    def read_ui_header(self, ctx: RequestContext, header: str, body: HeaderQuery) -> Response:
        """Show a header of responses below /ui/."""
        values = _settings(ctx).ui_headers.values.get(_canonical(header))
        if not values:
            raise NotFound
        shown: dict[str, Any] = {"values": values} if body.multivalue else {"value": values[0]}
        return Response(shown)

    @operation("config/ui/headers/{header}", update=HeaderValues, sudo=True)
    def write_ui_header(self, ctx: RequestContext, header: str, body: HeaderValues) -> Response:
        """Set a header of responses below /ui/."""
        if not body.values:
            raise InvalidRequest("header and values must be specified")
        check_header_name(header)
        if header.lower().startswith("x-vault-"):
            raise InvalidRequest("X-Vault headers cannot be set")
        for value in body.values:
            check_header_value(header, value)
        settings = _settings(ctx)
        settings.ui_headers = UiHeaders(settings.ui_headers.values | {_canonical(header): body.values})
        return Response()

    @operation("config/ui/headers/{header}", delete=True, sudo=True)
    def delete_ui_header(self, ctx: RequestContext, header: str) -> Response:
        """Remove a header of responses below /ui/."""
        settings = _settings(ctx)
        left = {name: values for name, values in settings.ui_headers.values.items() if name != _canonical(header)}
        settings.ui_headers = UiHeaders(left)
        return Response()


def _settings(ctx: RequestContext) -> Settings:
    # An assignment to a property of the result, such as `cors`, writes that record in the request's transaction.
    return Settings(ctx.view.area(AREA_SETTINGS))


def _failed(text: str) -> str:
    return f"1 error occurred:\n\t* {text}\n\n"  # Vault's form of these messages


def _canonical(name: str) -> str:
    """Return a header's name in Go's canonical form: X-Frame-Options."""
    return "-".join(part.capitalize() for part in name.split("-"))
