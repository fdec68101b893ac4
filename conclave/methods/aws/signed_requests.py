"""The GetCallerIdentity request that a client has signed, and the checks before it is sent to STS. Pure.

To log in, a client signs this request with its AWS credentials, and sends it to Conclave instead of AWS. Conclave passes it
on to STS, AWS's Security Token Service, which checks the signature and responds with the signer's identity.

The client has no token yet, so everything in the request is hostile. Rules:

* The request has only that action, once, and either in the body (POST) or in the query (GET). STS's responses to other
  actions can contain the client's text (CVE-2020-16250).
* It has exactly one signature, so the list of signed headers that is read here is the one that STS checks.
* Query and headers are sent as they were parsed, so that STS cannot read them differently. Unsigned headers are dropped.
* Of the URL, only the `Host` header remains, because it is signed. It never selects the destination.

Source: AWS's "Signature Version 4 for API requests"; messages measured on a real Vault.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Annotated, Any, Final
from urllib.parse import parse_qsl, quote, urlencode

import msgspec
from msgspec import Meta, Struct

from conclave.sdk import InvalidRequest, ignored
from conclave.sdk.formats import base64_text, clean_value

SERVER_ID: Final = "X-Vault-AWS-IAM-Server-ID"
"""A header that names the server for which a request was signed, so that it cannot be used to log in at another."""
LOGIN_BYTES_MAX: Final = 64 * 1024
"""A session token has a few kilobytes."""
HEADERS_MAX: Final = 64
NO_EC2: Final = (
    "Conclave has no auth type ec2; use the type iam, with which an instance logs in as the role of its profile"
)

_ACTION: Final = "GetCallerIdentity"
_URL: Final = re.compile(
    r"""
    https?:// (?P<host> [\w.:\[\]-]{1,260} ) /?     # https://sts.amazonaws.com/
    (?: \? (?P<query> [!-"$-~]* ) )?                # printable ASCII, without a space or a hash
    """,
    re.VERBOSE | re.ASCII,
)
_BODY: Final = re.compile(rb"Action=GetCallerIdentity(&Version=[\d-]{10})?|Version=[\d-]{10}&Action=GetCallerIdentity")
_AUTHORIZATION: Final = re.compile(
    r"""
    AWS4-HMAC-SHA256 [ ]+
    Credential=(?P<credential> [\w/-]+ ), [ ]*              # KEY/20260101/us-east-1/sts/aws4_request
    SignedHeaders=(?P<signed_headers> [\w;.-]+ ), [ ]*      # host;x-amz-date
    Signature=\w+
    """,
    re.VERBOSE | re.ASCII,
)
_HEADER_NAME: Final = re.compile(r"[\w.-]{1,128}", re.ASCII)
_SIGNATURE_PARTS: Final = tuple(
    f"X-Amz-{part}"
    for part in (
        "Algorithm",
        "Content-Sha256",
        "Credential",
        "Date",
        "Expires",
        "Security-Token",
        "Signature",
        "SignedHeaders",
        "User-Agent",
    )
)
_USUAL_HEADERS: Final = frozenset(name.lower() for name in (*_SIGNATURE_PARTS, "Authorization", "Content-Type"))
_NEVER_SENT: Final = re.compile(
    r"connection|content-encoding|expect|forwarded|te|trailer|transfer-encoding|upgrade"
    r"|x-amz-target|x-(http-)?method.*|x-(forwarded|original|rewrite)-.*|proxy-.*"
)
"""Headers that change how a request is framed, where a proxy sends it, or which action it names."""


class IamLogin(Struct):
    role: Annotated[str, Meta(description="The role; by default, the name of the IAM user or role.")] = ""
    iam_http_request_method: Annotated[
        str, Meta(description="Required. The method of the signed request: POST or GET.")
    ] = ""
    iam_request_url: Annotated[
        str, Meta(description="Required. The signed URL, in Base64. It does not choose the STS endpoint.")
    ] = ""
    iam_request_body: Annotated[str, Meta(description="The signed body, in Base64; empty for GET.")] = ""
    iam_request_headers: Annotated[
        Any, Meta(description="Required. The request's headers: a JSON object, perhaps in Base64.")
    ] = None
    pkcs7: Annotated[str, Meta(description="Must be empty: it belongs to the auth type ec2.")] = ""
    identity: Annotated[str, Meta(description="Must be empty: it belongs to the auth type ec2.")] = ""
    signature: Annotated[str, Meta(description="Must be empty: it belongs to the auth type ec2.")] = ""
    nonce: Annotated[str, ignored("it belongs to the auth type ec2")] = ""


class SignedRequest(Struct, frozen=True):
    """A request that may be sent to STS.

    Attributes:
        target: "/", with the query of a GET.
        region: the one that it is signed for; not checked.
        secrets: its session token, plain and URL-encoded, because STS may quote that in an error.
    """

    method: str
    target: str
    headers: dict[str, str]
    body: bytes | None
    region: str
    secrets: list[str]


def checked_request(sent: IamLogin, server_id: str, allowed_headers: Collection[str]) -> SignedRequest:
    """Return the request in a login.

    Args:
        server_id: the value that the signed header `SERVER_ID` must have; empty if none is required.
        allowed_headers: the names of further headers that are passed on.

    Raises:
        InvalidRequest: it must not be sent.
    """
    if sent.pkcs7 or sent.identity or sent.signature:
        raise InvalidRequest(NO_EC2)
    method = clean_value(sent.iam_http_request_method)
    if not (method and sent.iam_request_url):
        raise InvalidRequest("didn't supply required authentication values")
    url = _URL.fullmatch(_decoded(sent.iam_request_url, "iam_request_url").decode("latin-1").strip())
    if url is None:
        raise InvalidRequest(
            "error parsing iam_request_url: it must be like https://sts.amazonaws.com/, without a path"
        )
    body = _decoded(sent.iam_request_body, "iam_request_body")
    query = _parameters(url["query"] or "")
    _check_action(method, query, body)
    headers = _headers(sent.iam_request_headers)
    credential, signed = _signature(headers, query)
    if server_id:
        _check_server_id(headers, signed, server_id)
    token = headers.get("x-amz-security-token") or query.get("X-Amz-Security-Token", "")
    target = "/"
    if query:
        target += "?" + urlencode(query, quote_via=quote)
    return SignedRequest(
        method=method,
        target=target,
        headers=_passed_on(headers, signed, allowed_headers) | {"host": url["host"]},
        body=body or None,
        region=_region_of(credential),
        secrets=[token, quote(token, safe="")] if token else [],
    )


def _region_of(credential: str) -> str:
    """Return the region in "key id/date/region/service/aws4_request"; empty if the credential has too few parts."""
    match credential.split("/"):
        case [_key_id, _date, region, *_]:
            return region
        case _:
            return ""


def _decoded(text: str, name: str) -> bytes:
    try:
        return base64_text.decode(clean_value(text))
    except ValueError:
        raise InvalidRequest(f"failed to base64 decode {name}") from None


def _parameters(query: str) -> dict[str, str]:
    try:
        pairs = parse_qsl(query, keep_blank_values=True, strict_parsing=True, errors="strict", max_num_fields=16)
    except ValueError:
        raise InvalidRequest("error parsing iam_request_url: its query is invalid") from None
    parameters = dict(pairs)
    if len(parameters) < len(pairs):
        raise InvalidRequest("iam_request_url repeats a parameter")
    if unknown := parameters.keys() - {"Action", "Version", *_SIGNATURE_PARTS}:
        raise InvalidRequest(f"iam_request_url must not have the parameter {min(unknown)[:64]!r}")
    return parameters


def _check_action(method: str, query: Mapping[str, str], body: bytes) -> None:
    if method not in ("GET", "POST"):
        raise InvalidRequest("invalid iam_http_request_method; currently only 'GET' and 'POST' are supported")
    if method == "GET" and (body or query.get("Action") != _ACTION):
        raise InvalidRequest(f"a GET request must have Action={_ACTION} in iam_request_url, and no body")
    if method == "POST" and query:
        raise InvalidRequest("the iam_request_url of a POST request must not have a query")
    if method == "POST" and not _BODY.fullmatch(body):
        raise InvalidRequest(f"iam request body is invalid: it must be Action={_ACTION}&Version=2011-06-15")


def _headers(sent: object) -> dict[str, str]:
    """Return the headers by their names in lower case; repeated ones are joined, as they are for a signature."""
    headers: dict[str, str] = {}
    for count, (name, value) in enumerate(_header_lines(sent)):
        if count == HEADERS_MAX:
            raise InvalidRequest(f"iam_request_headers has at most {HEADERS_MAX} headers")
        text = str(value).strip(" ") if type(value) in (str, int) else None
        if text is None or not (_HEADER_NAME.fullmatch(name) and text.isascii() and text.isprintable()):
            raise InvalidRequest(f"invalid request header: {name[:64]!r} has a name or value that cannot be sent")
        key = name.lower()
        headers[key] = f"{headers[key]},{text}" if key in headers else text
    return headers


def _header_lines(sent: object) -> Iterator[tuple[str, object]]:
    """Accept Vault's forms: an object, its JSON text with or without Base64, or a list of "name: value"."""
    if isinstance(sent, str):
        sent = _json_or_text(sent)
    if isinstance(sent, dict):
        for name, values in sent.items():
            if isinstance(values, list):
                yield from ((name, value) for value in values)
            else:
                yield name, values
    elif isinstance(sent, list) and all(isinstance(line, str) and ":" in line for line in sent):
        yield from (line.split(":", 1) for line in sent)
    elif sent:
        raise InvalidRequest("iam_request_headers must be a JSON object, perhaps in Base64")


def _json_or_text(sent: str) -> object:
    """Return the value of a JSON text, which may be in Base64. A malformed text is returned, for the caller to reject."""
    text = clean_value(sent)
    if text:
        with suppress(ValueError, RecursionError):
            return msgspec.json.decode(text if text.startswith("{") else base64_text.decode(text))
    return sent


def _signature(headers: Mapping[str, str], query: Mapping[str, str]) -> tuple[str, list[str]]:
    """Return the credential, in the form that `_region_of` reads, and the names of the signed headers."""
    parts = ("X-Amz-Algorithm", "X-Amz-Credential", "X-Amz-SignedHeaders", "X-Amz-Signature")
    is_in_query = any(name in query for name in parts)
    is_in_authorization = "authorization" in headers
    is_in_other_headers = any(name.lower() in headers for name in parts)
    place_count = [is_in_query, is_in_authorization, is_in_other_headers].count(True)
    if place_count > 1:
        raise InvalidRequest("the request must have one signature, in the Authorization header or in the query")
    if all(name in query for name in parts):
        return query["X-Amz-Credential"], query["X-Amz-SignedHeaders"].split(";")
    if not is_in_authorization:
        raise InvalidRequest("missing Authorization header")
    found = _AUTHORIZATION.fullmatch(headers["authorization"])
    if found is None:
        raise InvalidRequest("the Authorization header must be one signature of AWS's version 4")
    return found["credential"], found["signed_headers"].split(";")


def _check_server_id(headers: Mapping[str, str], signed: Collection[str], expected: str) -> None:
    given = headers.get(SERVER_ID.lower())
    if not given:
        raise _invalid_server_id(f'missing header "{SERVER_ID}"')
    if given != expected:
        raise _invalid_server_id(f'expected "{expected}" but got "{given[:200]}"')
    if SERVER_ID.lower() not in signed:
        raise _invalid_server_id("vault header wasn't signed")


def _invalid_server_id(fault: str) -> InvalidRequest:
    return InvalidRequest(f"error validating {SERVER_ID} header: {fault}")


def _passed_on(headers: Mapping[str, str], signed: Collection[str], allowed: Collection[str]) -> dict[str, str]:
    """Return the headers that STS gets: the usual, the allowed and the signed ones. Raise for a forbidden one."""
    known = _USUAL_HEADERS | {name.lower() for name in allowed}
    passed = {name: value for name, value in headers.items() if name in known or name in signed}
    for name in headers:
        is_unknown_aws_header = name.startswith("x-amz-") and name not in known
        would_change_request = name in passed and _NEVER_SENT.fullmatch(name) is not None
        if is_unknown_aws_header or would_change_request:
            raise InvalidRequest(f"invalid request header: {name.title()}")
    if "json" in passed.get("accept", "").lower():
        raise InvalidRequest("invalid request header: Accept must not ask for JSON")
    passed.pop("content-length", None)  # The HTTP client counts the body itself.
    return passed
