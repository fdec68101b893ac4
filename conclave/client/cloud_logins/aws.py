"""The login of the aws method: a GetCallerIdentity request that is signed here, and sent to STS by the server.

Credentials are those of the settings, or else of AWS's usual chain: variables, web identity, profiles, container, instance.
"""

import base64
import json
import re
from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Final, Self, override

from msgspec import Meta, field
lazy from botocore.auth import SigV4Auth
lazy from botocore.awsrequest import AWSRequest
lazy from botocore.config import Config
lazy from botocore.credentials import ReadOnlyCredentials
lazy from botocore.loaders import Loader
lazy from botocore.session import Session

from conclave.client.cloud_logins import CloudLogin, NoIdentity, check_keys
from conclave.client.errors import UsageError
from conclave.formats.client_tls import adapt_urllib3
from conclave.formats.redaction import redacted
from conclave.formats.text import clean_value

GLOBAL_REGION: Final = "us-east-1"
CALL_SECONDS_MAX: Final = 10
"""Time limit of the calls that get a role's credentials."""
_BODY: Final = "Action=GetCallerIdentity&Version=2011-06-15"
_REGION: Final = re.compile(r"[a-z]{2,4}(-[a-z]+)+-[0-9]{1,2}")
_FIELDS: Final = {
    "aws_access_key_id": "access_key",
    "aws_secret_access_key": "secret_key",
    "aws_security_token": "session_token",
    "header_value": "header_value",
    "region": "region",
    "role": "role",
}
"""The keys of `conclave login`, each with its field of `AwsLogin`."""
_LOG_LEVELS: Final = ("trace", "debug", "info", "warn", "error", "off")


class AwsLogin(CloudLogin, frozen=True):
    """The settings of a login with the type iam.

    Attributes:
        header_value: of the signed header X-Vault-AWS-IAM-Server-ID; empty for no such header.
        region: of the STS that the server calls; "auto" for the one of the environment or the profile.
    """

    extra: ClassVar[str] = "aws"

    type: str = "iam"
    role: str = ""
    header_value: str = ""
    region: str = GLOBAL_REGION
    access_key: str = ""
    secret_key: str = ""
    session_token: str = ""
    period_seconds: Annotated[float, Meta(ge=0.01)] = field(default=60.0, name="credential_poll_interval")

    @classmethod
    @override
    def from_pairs(cls, pairs: Mapping[str, str]) -> Self:
        check_keys(pairs, {*_FIELDS, "log_level"})
        if pairs.get("log_level", "info").lower() not in _LOG_LEVELS:
            raise UsageError(f"log_level must be one of {', '.join(_LOG_LEVELS)}")
        values: dict[str, Any] = {name: pairs[key] for key, name in _FIELDS.items() if pairs.get(key)}
        return cls(**values)

    @classmethod
    @override
    def warnings(cls, pairs: Mapping[str, str]) -> list[str]:
        is_default = pairs.get("log_level", "info").lower() == "info"
        return [] if is_default else ["'log_level' has no effect: the search for AWS credentials writes no log"]

    @override
    def fault(self) -> str:
        if self.type != "iam":
            return "type must be iam: Conclave has no auth type ec2"
        if bool(self.access_key) != bool(self.secret_key) or (self.session_token and not self.access_key):
            return "an access key and its secret key must be given together, and a session token needs both"
        if self.region != "auto" and not _REGION.fullmatch(self.region):
            return "region must be auto, or a name like eu-west-1"
        if not (self.header_value.isascii() and self.header_value.isprintable()):
            return "header_value must be printable ASCII"
        return ""

    @override
    def poll_seconds(self) -> float:
        return self.period_seconds

    @override
    def credential_id(self, environment: Mapping[str, str]) -> str:
        credentials, _region = self._identity(environment)
        return str(credentials.access_key)

    @override
    def body(self, environment: Mapping[str, str]) -> dict[str, Any]:
        credentials, region = self._identity(environment)
        headers = {"Content-Type": "application/x-www-form-urlencoded; charset=utf-8", "Host": sts_host(region)}
        if self.header_value:
            headers["X-Vault-AWS-IAM-Server-ID"] = self.header_value
        request = AWSRequest("POST", f"https://{sts_host(region)}/", headers, _BODY)
        SigV4Auth(credentials, "sts", region).add_auth(request)
        return {
            "role": self.role,
            "iam_http_request_method": "POST",
            "iam_request_url": _encoded(request.url),
            "iam_request_body": _encoded(_BODY),
            "iam_request_headers": _encoded(json.dumps({name: [value] for name, value in request.headers.items()})),
        }

    def _identity(self, environment: Mapping[str, str]) -> tuple[Any, str]:
        """Return botocore's credentials, and the region."""
        if self.access_key:
            access_key, secret_key, session_token = self.access_key, self.secret_key, self.session_token
        else:
            access_key, secret_key, session_token = _keys_of(environment)
        region = _variable(environment, "AWS_REGION", "AWS_DEFAULT_REGION") if self.region == "auto" else self.region
        adapt_urllib3()
        session = Session()
        session.set_default_client_config(
            Config(connect_timeout=CALL_SECONDS_MAX, read_timeout=CALL_SECONDS_MAX, retries={"mode": "standard"})
        )
        try:
            region = region or session.get_config_variable("region") or GLOBAL_REGION
            if access_key and secret_key:
                return ReadOnlyCredentials(access_key, secret_key, session_token), region
            found = session.get_credentials()
            credentials = found and found.get_frozen_credentials()
        except Exception as error:  # The providers also raise the errors of their files, programs and JSON.
            raise NoIdentity(f"cannot get AWS credentials: {redacted(str(error))[:500]}") from error
        if not credentials:
            raise NoIdentity("found no AWS credentials in the environment, a profile, the container or the instance")
        return credentials, region


def sts_host(region: str) -> str:
    """Return the host for which a request is signed."""
    if region == GLOBAL_REGION:
        return "sts.amazonaws.com"
    # AWS's *partitions* are groups of regions, such as those in China. Each has a domain, and botocore has their table.
    partitions = Loader().load_data("partitions")["partitions"]
    domains = (each["outputs"]["dnsSuffix"] for each in partitions if re.match(each["regionRegex"], region))
    return f"sts.{region}.{next(domains, 'amazonaws.com')}"


def _keys_of(environment: Mapping[str, str]) -> tuple[str, str, str]:
    """Read the variables here, because botocore lacks the shorter names that Vault's command line takes."""
    return (
        _variable(environment, "AWS_ACCESS_KEY_ID", "AWS_ACCESS_KEY"),
        _variable(environment, "AWS_SECRET_ACCESS_KEY", "AWS_SECRET_KEY"),
        _variable(environment, "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN"),
    )


def _variable(environment: Mapping[str, str], *names: str) -> str:
    """Return the value of the first of these variables that is not empty; "" if all are."""
    return next(filter(None, (clean_value(environment.get(name, "")) for name in names)), "")


def _encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()
