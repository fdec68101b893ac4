"""Calls to AWS IAM and STS, and the rotation of access keys, for the `aws` engine and auth method.

Start with `client.py`. botocore is imported at the first call, in a thread. `s3/` has the buckets of archives.
"""

from conclave.providers.aws.client import AwsClient, Fields, session_key
from conclave.providers.aws.replies import AwsError, Result, is_retryable, parse_reply
from conclave.providers.aws.root_key import ROOT_TASK, RootKey
from conclave.providers.aws.settings import (
    GLOBAL_STS,
    AwsSettings,
    Endpoint,
    Key,
    check_key_pair,
    check_settings,
    iam_endpoint,
    sts_endpoint,
)

__all__ = [
    "GLOBAL_STS",
    "ROOT_TASK",
    "AwsClient",
    "AwsError",
    "AwsSettings",
    "Endpoint",
    "Fields",
    "Key",
    "Result",
    "RootKey",
    "check_key_pair",
    "check_settings",
    "iam_endpoint",
    "is_retryable",
    "parse_reply",
    "session_key",
    "sts_endpoint",
]
