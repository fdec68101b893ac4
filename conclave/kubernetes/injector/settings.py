"""The settings of the injector, the webhook that adds agents to pods. They are checked before it starts.

They come from the flags of `conclave injector` (`cli/commands/injector.py`). Some flags configure the webhook itself. The
others set the *defaults* of annotations, which apply to a pod that lacks the annotation.
"""

import base64
import contextlib
import re
from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct, structs

from conclave.config.schema import LogFormat, LogLevel, TlsVersion
from conclave.formats.pem import certificates
from conclave.formats.text import TextError, one_word
from conclave.kubernetes.injector.annotations import PREFIX, Annotations, InvalidPod
from conclave.kubernetes.injector.pods import patch_for

_SAMPLE_SPEC: Final = {"containers": [{"name": "app", "securityContext": {"runAsUser": 1}}]}
_SAMPLE_ANNOTATIONS: Final = ("role", "auth-config-token-path", "agent-inject-secret-sample")


class CannotStart(Exception):
    """The injector cannot run; the message names the cause."""


class Settings(Struct, frozen=True, rename="kebab"):
    """The flags of `conclave injector`, its own namespace, and the defaults of annotations."""

    defaults: dict[str, str]
    namespace: str = ""
    listen: str = ":8080"
    log_level: LogLevel = "info"
    log_format: LogFormat = "standard"
    telemetry_path: str = ""
    tls_cert_file: str = ""
    tls_key_file: str = ""
    tls_min_version: TlsVersion = "tls12"
    tls_auto: str = ""
    tls_auto_hosts: str = ""
    tls_secret: str = "vault-injector-certs"  # noqa: S105  (the name of an object)
    use_leader_elector: bool = False
    vault_cacert_bytes: str = ""

    @property
    def hosts(self) -> list[str]:
        """The names for the automatic certificate."""
        return self.tls_auto_hosts.replace(",", " ").split()


def read_settings(flags: Mapping[str, str], defaults: Mapping[str, str]) -> Settings:
    """Return the settings from the texts of the webhook's flags and of the annotations' defaults, each by its name.

    Raises:
        CannotStart: a setting is missing or invalid.
    """
    try:
        settings = msgspec.convert({**flags, "defaults": defaults}, Settings, strict=False)
        if problem := _problem(settings):
            raise CannotStart(problem)
        # A bad default would reject every pod, so the defaults are tried on a sample pod now.
        sample = Annotations({PREFIX + name: "sample" for name in _SAMPLE_ANNOTATIONS}, defaults)
        patch_for(_SAMPLE_SPEC, sample, authority_pem="")
        return structs.replace(settings, vault_cacert_bytes=_authority(settings.vault_cacert_bytes))
    except InvalidPod as error:
        raise CannotStart(f"the default of {error}") from error
    except (msgspec.ValidationError, TextError) as error:
        # msgspec ends its message with " - at `$.log-level`". The operator knows that field as a flag: " for -log-level".
        raise CannotStart(re.sub(r" - at `\$\.(.*)`", r" for -\1", str(error))) from error


def _problem(settings: Settings) -> str:
    if not settings.defaults.get("service"):  # This is the annotation whose default -vault-address sets.
        return "-vault-address is required"
    if bool(settings.tls_auto) == bool(settings.tls_cert_file):
        return "give either -tls-cert-file and -tls-key-file, or -tls-auto"
    if settings.tls_auto and not (settings.hosts and settings.tls_auto_hosts.isascii()):
        return "-tls-auto needs host names in -tls-auto-hosts"
    if settings.tls_auto and settings.use_leader_elector and not settings.namespace:
        return "-use-leader-elector needs the variable NAMESPACE"
    if not re.fullmatch(r"|/[\w./-]*", settings.telemetry_path):
        return "-telemetry-path must be a path such as /metrics"
    address = re.fullmatch(r"\S*:(?P<port>[0-9]{1,5})", settings.listen)
    if address is None or int(address["port"]) > 65535:
        return "-listen must be host:port or :port"
    return ""


def _authority(text: str) -> str:
    # Returns the CA certificates as PEM. The flag has PEM, plain or in base64; a text that does not decode is plain.
    content = text.encode(errors="replace")
    with contextlib.suppress(ValueError):
        content = base64.b64decode(one_word(text), validate=True)
    return certificates(content, "-vault-cacert-bytes") if text else ""
