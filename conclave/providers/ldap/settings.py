"""The fields of `config` that the LDAP secrets engine and the LDAP auth method share: how a directory is reached.

`binddn` is the mount's own account in the directory, and `bindpass` is its password. Around a rotation, the account may have
another password, so the configuration also keeps the next one and the last one (`bind_passwords`).
"""

import math
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final, Self

from msgspec import Meta, Struct
from msgspec.structs import replace

from conclave.formats.network.loopback import are_local
from conclave.sdk import MULTILINE, InvalidRequest, confidential, one_of
from conclave.sdk.auth.checks import overwritten
from conclave.sdk.connectors.default_tls import exposure, host_in
from conclave.sdk.connectors.ldap_client import DirectorySettings, check_urls
from conclave.sdk.engine.risks import Risk
from conclave.sdk.formats import NANOSECONDS, Seconds

PASSWORD_CHARACTERS: Final = 64
"""The default length of a generated password."""
OLD_PASSWORD_SECONDS: Final = 600
"""How long the former password of `binddn` is tried as well: replicas get the new one later."""
SECRET_FIELDS: Final = ("bindpass", "client_tls_key", "next_password", "last_password", "rotated_ns")
"""The stored fields that a read does not show."""

type Urls = Annotated[
    str | None, Meta(description="Addresses, separated by commas and tried in order; `ldap://127.0.0.1` by default.")
]
type BindPassword = Annotated[str | None, Meta(description="The password of `binddn`."), confidential()]
type StartTls = Annotated[
    bool | None,
    Meta(description="Whether ldap:// connections use StartTLS. Unless it is sent, only a local server needs none."),
]
type InsecureTls = Annotated[bool | None, Meta(description="Whether to accept any certificate.")]
type Authorities = Annotated[str | None, Meta(description="CA certificates for the directory, as PEM."), MULTILINE]
type ClientCertificate = Annotated[
    str | None, Meta(description="A client certificate for the directory, as PEM."), MULTILINE
]
type ClientKey = Annotated[
    str | None, Meta(description="The private key of `client_tls_cert`, as PEM."), confidential(), MULTILINE
]
type TlsVersion = Annotated[
    str | None,
    Meta(
        description="The lowest or highest TLS version, as the name says: `tls12` by default, or `tls10`, `tls11` or `tls13`."
    ),
    one_of("tls10", "tls11", "tls12", "tls13"),
]
type ConnectionTimeout = Annotated[
    Seconds | None, Meta(description="Time limit for connecting to one address; `30s` by default.")
]
type RequestTimeout = Annotated[Seconds | None, Meta(description="Time limit for one response; `90s` by default.")]


class DirectoryConfig(Struct, frozen=True, array_like=True):
    """A stored configuration. Each subclass declares these fields itself, because their stored positions differ."""

    if TYPE_CHECKING:
        url: str = ""
        binddn: str = ""
        bindpass: str = ""
        next_password: str = ""  # of `binddn`, stored before the directory gets it; empty between rotations
        last_password: str = ""  # the one before the last rotation
        rotated_ns: int = 0
        starttls: bool = False
        insecure_tls: bool = False
        certificate: str = ""
        client_tls_cert: str = ""
        client_tls_key: str = ""
        tls_min_version: str = ""
        tls_max_version: str = ""
        connection_timeout: int = 0
        request_timeout: int = 0

    def __repr__(self) -> str:
        return f"Config({self.url!r})"

    @property
    def account(self) -> str:
        """`binddn` without the case and the spaces that directories ignore."""
        return ",".join(part.strip() for part in self.binddn.lower().split(","))

    @property
    def servers(self) -> set[str]:
        """The addresses that get `bindpass`. Only the auth method has `rotation_url`, for changes of that password."""
        return set(check_urls(f"{self.url},{getattr(self, 'rotation_url', '')}".lower()))

    @property
    def remote_servers(self) -> list[str]:
        """Those of `servers` that are on other hosts; none if an address is invalid, because nothing is sent then."""
        with suppress(InvalidRequest):
            return [url for url in self.servers if not are_local([host_in(url)])]
        return []

    @property
    def hosts_in_clear(self) -> set[str]:
        """The remote hosts that get passwords without TLS."""
        if self.starttls:
            return set()
        return {host_in(url) for url in self.remote_servers if url.startswith("ldap:")}

    def risks(self) -> Iterator[Risk]:
        """Yield a risk if passwords reach a remote host without verified TLS."""
        fields = {}  # of the write that would end the risk
        if self.hosts_in_clear:
            fields["starttls"] = "true"
        if self.insecure_tls and self.remote_servers:
            fields["insecure_tls"] = "false"
        if fields:
            yield exposure(fields)

    def with_default_tls[S: Struct](self, sent: S) -> S:
        """Return the fields of a write, with `starttls` on if the write would add a host to `hosts_in_clear`.

        A write that sets `starttls` itself stays as it is.
        """
        omits_starttls = getattr(sent, "starttls", None) is None
        if omits_starttls and overwritten(self, sent).hosts_in_clear - self.hosts_in_clear:
            return replace(sent, starttls=True)
        return sent

    def connection(self) -> DirectorySettings:
        """Return the settings of connections, without a login."""
        return DirectorySettings(
            check_urls(self.url),
            starts_tls=self.starttls,
            is_insecure=self.insecure_tls,
            authorities_pem=self.certificate,
            certificate_pem="\n".join(filter(None, (self.client_tls_cert, self.client_tls_key))),
            tls_min_version=self.tls_min_version,
            tls_max_version=self.tls_max_version,
            connect_seconds=self.connection_timeout or math.inf,
            request_seconds=self.request_timeout or math.inf,
        )

    def bind_passwords(self, now_ns: int) -> tuple[str, ...]:
        """Return the passwords that `binddn` may have, the most likely first."""
        is_recent = now_ns - self.rotated_ns < OLD_PASSWORD_SECONDS * NANOSECONDS
        return tuple(filter(None, (self.bindpass, self.next_password, self.last_password if is_recent else "")))

    def replacing(self, before: Self) -> Self:
        """Return this configuration as it is stored in place of `before`.

        If the write changes `binddn` or `bindpass`, the passwords of rotations are dropped. Otherwise they must stay, because
        the directory may already have the `next_password` of an unfinished rotation.
        """
        if (self.account, self.bindpass) == (before.account, before.bindpass):
            return self
        return replace(self, next_password="", last_password="", rotated_ns=0)
