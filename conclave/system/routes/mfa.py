"""sys/mfa/validate: the second request of a login with a second factor (`core/login/mfa.py`).

The first request has passed the auth method's own check, such as a password. It got no token, but the id of an *unfinished*
login. This request brings that id and the one-time codes, and gets the token.
"""

from dataclasses import dataclass
from typing import Annotated, Any

from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.login.mfa import Codes, parse_codes
from conclave.core.request.pipeline import Pipeline
from conclave.formats.text import clean_value
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest


class Validate(Struct):
    """The codes of an unfinished login."""

    mfa_request_id: Annotated[str, Meta(description="Required. The id in the response to the login.")] = ""
    mfa_payload: Annotated[
        Any,
        Meta(description='Required. `{"METHOD": ["CODE"]}`, with a method\'s id or name; or the text `METHOD:CODE`.'),
    ] = None


@dataclass
class MfaOperations:
    """The operation that finishes a login."""

    pipeline: Pipeline

    @operation("mfa/validate", update=Validate, authenticated=False, works=Works.IN_NAMESPACES)
    def validate_login(self, ctx: RequestContext, body: Validate) -> Response:
        """Finish a login with its one-time codes, and return the token."""
        if not body.mfa_request_id:
            raise InvalidRequest("missing request ID")
        if not body.mfa_payload:
            raise InvalidRequest("missing mfa payload")
        pipeline = self.pipeline
        codes = _codes(body.mfa_payload)
        request_id = clean_value(body.mfa_request_id)
        mount, unfinished = pipeline.completion.second_factors.finish(ctx.view, request_id, codes)  # checks the codes
        # The user may have been locked out between the two requests.
        pipeline.lockouts.check_unfinished(ctx.view, mount, unfinished.login.lockout_names)
        info = mount.info(pipeline.limits.default_lease_ttl_seconds, pipeline.limits.max_lease_ttl_seconds)
        auth, warnings = pipeline.completion.issue_token(
            ctx.view, mount, info, unfinished.login, unfinished.path, unfinished.remote_address
        )
        return Response(auth=auth, warnings=warnings)


def _codes(payload: object) -> Codes:
    """Return the pairs of an MFA method and a code, from either form of `mfa_payload`."""
    if isinstance(payload, dict):
        return [(clean_value(method), code) for method, given in payload.items() for code in _strings(given)]
    return parse_codes(_strings(payload))


def _strings(value: Any) -> list[str]:
    strings = value if isinstance(value, list) else [value]
    if not all(isinstance(each, str) for each in strings):
        raise InvalidRequest('invalid mfa payload: it has the form {"METHOD": ["CODE"]}, or METHOD:CODE')
    return strings
