"""How providers and policies differ, for `Bucket.deviations`. Each takes the bucket, a call, and the next step."""

import base64
import hashlib
import hmac
import re
import time
from urllib.parse import parse_qs, unquote, urlsplit

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest

from tests.support.buckets import SECRET_KEY


def error(status, code):
    return status, f"<Error><Code>{code}</Code></Error>"


def object_lock(_, call, forward):
    """Amazon S3 with a default retention: each object and part needs a checksum."""
    checksum = base64.b64encode(hashlib.md5(call["body"], usedforsecurity=False).digest()).decode()
    is_valid = call["method"] != "PUT" or call["headers"].get("content-md5") == checksum
    return forward() if is_valid else error(400, "InvalidRequest")


def no_deletions(_, call, forward):
    """Credentials without `s3:DeleteObject`. DeleteObjects reports that for each key, with the status 200."""
    if call["Action"] != "DELETE":
        return forward()
    status, denial = error(403, "AccessDenied")
    return (200, f"<DeleteResult>{denial}</DeleteResult>") if call["method"] == "POST" else (status, denial)


def required_conditions(_, call, forward):
    """A policy on `s3:if-none-match` that exempts parts with `s3:ObjectCreationOperation`."""
    is_denied = _creates(call) and call["headers"].get("if-none-match") != "*"
    return error(403, "AccessDenied") if is_denied else forward()


def no_parts(_, call, forward):
    """The same policy without that exemption, or a KMS key without `kms:Decrypt`."""
    return error(403, "AccessDenied") if "partNumber" in _query(call) else forward()


def rejected_conditions(_, call, forward):
    return error(400, "InvalidArgument") if "if-none-match" in call["headers"] else forward()


def no_bulk_deletion(_, call, forward):
    return error(400, "InvalidArgument") if "delete" in _query(call) else forward()


def limited_to_prefix(_, call, forward):
    """Ceph with rights only below `vault/`: a missing key is denied, too."""
    query = _query(call)
    if "versioning" in query or ("list-type" in query and not query.get("prefix", [""])[0].startswith("vault/")):
        return error(403, "AccessDenied")
    response = forward()
    return error(403, "AccessDenied") if response[0] == 404 else response


def r2(bucket, call, forward):
    """Cloudflare R2 takes one write a second for each key."""
    if _creates(call):
        earlier = [each.get("written_at", 0) for each in bucket.calls if each["path"] == call["path"]]
        if time.monotonic() < max(earlier) + 1:
            return error(429, "TooManyRequests")
        call["written_at"] = time.monotonic()
    return forward()


def google(bucket, call, forward):
    """No DeleteObjects, no effect of If-None-Match, and its own condition only with its own signature."""
    headers, key = call["headers"], unquote(call["path"]).removeprefix(f"/{bucket.name}/")
    if any(name.startswith("x-goog-") for name in headers):
        if any(name.startswith("x-amz-") for name in headers):
            return error(400, "ExcessHeaderValues")
        if not is_signed(call, "GOOG4", "x-goog", "storage"):
            return error(403, "SignatureDoesNotMatch")
    if call["method"] == "PUT" and _creates(call):
        if headers.get("x-goog-if-generation-match") == "0" and key in bucket.names():
            return error(412, "PreconditionFailed")
        bucket.put(key, call["body"])
        return 200, "", ("ETag", '"1"')
    return rejected_conditions(bucket, call, lambda: no_bulk_deletion(bucket, call, forward))


def is_signed(call, version="AWS4", prefix="x-amz", service="s3"):
    """Check a signature, with botocore's canonical request."""
    headers, algorithm = call["headers"], f"{version}-HMAC-SHA256"
    scope = rf"\d+/[^/]+/{service}/{version.lower()}_request"
    found = re.fullmatch(
        rf"{algorithm} Credential=[^/]+/({scope}), SignedHeaders=(.+), Signature=(\w+)", headers["authorization"]
    )
    if not found or headers[f"{prefix}-content-sha256"] != hashlib.sha256(call["body"]).hexdigest():
        return False
    signed = {name: value for name, value in headers.items() if name in found[2].split(";") or name.startswith(prefix)}
    request = AWSRequest(call["method"], f"http://{headers['host']}{call['path']}", signed, call["body"])
    canonical = hashlib.sha256(S3SigV4Auth(None, service, "").canonical_request(request).encode()).hexdigest()
    digest = f"{version}{SECRET_KEY}".encode()
    for part in (*found[1].split("/"), "\n".join([algorithm, headers[f"{prefix}-date"], found[1], canonical])):
        digest = hmac.digest(digest, part.encode(), "sha256")
    return digest.hex() == found[3]


def _query(call):
    return parse_qs(urlsplit(call["path"]).query, keep_blank_values=True)


def _creates(call):
    return (call["method"], set(_query(call))) in (("PUT", set()), ("POST", {"uploadId"}))
