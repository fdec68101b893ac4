"""Bodies of logins to the aws method, signed without botocore."""

import base64
import json

from tests.support.providers.aws_front import sign

SERVER_ID = "X-Vault-AWS-IAM-Server-ID"
ACTION = "Action=GetCallerIdentity&Version=2011-06-15"


def encoded(text):
    return base64.b64encode(text.encode()).decode()


def login_body(key, role="", *, url="http://127.0.0.1:1/", body=ACTION, method="POST", signed=None, unsigned=None):
    """Return a login. `unsigned` adds or replaces headers after the signature; None removes one."""
    headers = sign(key, "sts", url.split("/")[2], body, signed) | (unsigned or {})
    return {
        "role": role,
        "iam_http_request_method": method,
        "iam_request_url": encoded(url),
        "iam_request_body": encoded(body),
        "iam_request_headers": encoded(json.dumps({name: each for name, each in headers.items() if each is not None})),
    }
