"""The request fields that several operations of the pki engine share, and the merging of partial writes.

Besides its description, a field may have *marks* (`sdk/fields/marks.py`). `one_of` and `refers_to` tell forms which values to
offer. `normalized` and `implied_by` tell policies which spellings are the same value, so that a client cannot avoid a rule
that denies `example.com` by sending `EXAMPLE.com`. With `only_denies`, that holds only for rules that deny.
"""

from functools import partial
from typing import Annotated, Final

from msgspec import Meta, Struct, structs

from conclave.engines.pki.encoding import spellings
from conclave.engines.pki.encoding.algorithms import KEY_TYPES
from conclave.sdk import MULTILINE, Context, InvalidRequest, Operation, normalized, one_of, refers_to
from conclave.sdk.fields.cidrs import normal_address
from conclave.sdk.fields.marks import implied_by
from conclave.sdk.formats import Seconds

NAMES_MAX: Final = 256
"""Entries in most lists."""
ALTERNATIVE_NAMES_MAX: Final = 1000
"""The most alternative names of one certificate. That many names of usual length fill the 64 KiB of a CSR. Public authorities
allow 100 to 250."""
TEXT_CHARACTERS_MAX: Final = 1024
"""The longest name, pattern or URL."""
TOO_MANY_NAMES: Final = f"a certificate has at most {ALTERNATIVE_NAMES_MAX} alternative names"
KEYSTORE_FORMATS: Final = ("pkcs12_bundle", "jks_bundle")
KEYSTORE_PASSWORD: Final = "changeit"  # noqa: S105  # Java's well-known default
HOST_NAMES: Final = normalized(spellings.host, only_denies=True)
"""Marks a field that may hold a host's name or a person's. Only a host's name is sure to ignore case. So a rule that denies
one spelling denies all, but a rule that allows one spelling allows only that."""

type String = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]
type Strings = Annotated[list[String], Meta(max_length=NAMES_MAX)]
type CommonName = Annotated[
    String, HOST_NAMES, implied_by(partial(spellings.in_punycode, "common_name"), only_denies=True)
]
type Csr = Annotated[str, Meta(description="Required. The certificate signing request, in PEM form."), MULTILINE]
type IssuerRef = Annotated[
    String,
    Meta(description="The name or id of the issuer, or `default`."),
    refers_to("issuers", also=("default",), name_key="issuer_name"),
]
type IssuerName = Annotated[str, Meta(description="A name for the issuer, unique in the mount.")]
type KeyName = Annotated[str, Meta(description="A name for the key, unique in the mount.")]
type KeyRef = Annotated[
    String,
    Meta(description="If the path ends in `existing`: the key's name or id."),
    refers_to("keys", also=("default",), name_key="key_name"),
]
type ExternalKeyRef = Annotated[
    String, Meta(description="Required for `kms`. A key of `sys/external-keys`, as `CONFIGURATION:KEY`.")
]
type KeyType = Annotated[
    String, Meta(description="The key type: `rsa`, `ec`, `ed25519` or `mldsa`."), one_of(*KEY_TYPES)
]
type KeyBits = Annotated[
    int,
    Meta(
        description="The key size. RSA: 2048 (by default), 3072, 4096 or 8192. EC: 224, 256 (by default), 384 or 521. "
        "ML-DSA: 44 (by default), 65 or 87."
    ),
]
type SignatureBits = Annotated[int, Meta(description="The hash size of RSA signatures: 256 (by default), 384 or 512.")]
type UsePss = Annotated[bool, Meta(description="Use PSS instead of PKCS#1 v1.5 for RSA signatures.")]
type KeyUsages = Annotated[
    Strings,
    Meta(description="Key usages; CA certificates always get `CertSign` and `CRLSign`."),
    one_of(
        "DigitalSignature",
        "ContentCommitment",
        "KeyEncipherment",
        "DataEncipherment",
        "KeyAgreement",
        "CertSign",
        "CRLSign",
    ),
    normalized(str.lower),
]
type Purposes = Annotated[
    Strings,
    Meta(description="Extended key usages."),
    one_of("ServerAuth", "ClientAuth", "CodeSigning", "EmailProtection", "TimeStamping", "OCSPSigning"),
    normalized(str.lower),
]
type PurposeOids = Annotated[Strings, Meta(description="Further extended key usages, as OIDs.")]
type Backdating = Annotated[Seconds, Meta(description="How far certificates are backdated; 0 means `30s`.")]
type Countries = Annotated[Strings, Meta(description="The subject's country codes (C).")]
type Provinces = Annotated[Strings, Meta(description="The subject's states or provinces (ST).")]
type Localities = Annotated[Strings, Meta(description="The subject's cities (L).")]
type Streets = Annotated[Strings, Meta(description="The subject's street addresses.")]
type PostalCodes = Annotated[Strings, Meta(description="The subject's postal codes.")]
type Organizations = Annotated[Strings, Meta(description="The subject's organizations (O).")]
type Units = Annotated[Strings, Meta(description="The subject's organizational units (OU).")]
type MarksLeaf = Annotated[bool, Meta(description="Add basic constraints that say `CA:FALSE`.")]


class CertificateFields(Struct):
    """The names, lifetime and format of a requested certificate."""

    common_name: Annotated[
        CommonName, Meta(description="The subject's common name; required if the role has `require_cn`.")
    ] = ""
    alt_names: Annotated[
        list[String],
        Meta(description="Further host names and email addresses."),
        HOST_NAMES,
        implied_by(partial(spellings.in_punycode, "alt_names"), only_denies=True),
    ] = []
    ip_sans: Annotated[
        list[String], Meta(description="IP addresses, as alternative names."), normalized(normal_address)
    ] = []
    uri_sans: Annotated[list[String], Meta(description="URIs, as alternative names."), normalized(spellings.uri)] = []
    other_sans: Annotated[
        list[String], Meta(description="Other names, each as `OID;UTF8:value`."), normalized(spellings.other_name)
    ] = []
    serial_number: Annotated[String, Meta(description="The subject's serial number, not the certificate's.")] = ""
    user_ids: Annotated[Strings, Meta(description="User ids in the subject.")] = []
    exclude_cn_from_sans: Annotated[bool, Meta(description="Omit the common name from the alternative names.")] = False
    ttl: Annotated[Seconds, Meta(description="The lifetime; the role's or the mount's by default.")] = 0
    not_before: Annotated[
        String,
        Meta(
            description="The start of the validity, as `YYYY-MM-DDTHH:MM:SSZ`; by default now, backdated by "
            "`not_before_duration`."
        ),
    ] = ""
    not_after: Annotated[String, Meta(description="The end of the validity, instead of `ttl`.")] = ""
    format: Annotated[
        str,
        Meta(
            description="The result's format: `pem`, `pem_bundle`; in Base64: `der`, `pkcs12_bundle` or `jks_bundle`."
        ),
        one_of("pem", "pem_bundle", "der", *KEYSTORE_FORMATS),
    ] = "pem"
    private_key_format: Annotated[
        str,
        Meta(
            description="The structure of a returned private key: `pkcs8`, or `der` for PKCS #1 (RSA) and SEC 1 (EC). "
            "Despite that name, the key is PEM unless `format` is `der`."
        ),
        one_of("der", "pkcs8"),
    ] = "der"
    pkcs12_password: Annotated[String, Meta(description="The password of a `pkcs12_bundle`.")] = KEYSTORE_PASSWORD
    pkcs12_encoder: Annotated[
        String,
        Meta(
            description="How a `pkcs12_bundle` is protected: `modern2026`, or `modern2023` for older programs such as "
            "OpenSSL 3.0 and Java 17."
        ),
        one_of("modern2026", "modern2023"),
    ] = "modern2026"
    jks_password: Annotated[String, Meta(description="The password of a `jks_bundle`.")] = KEYSTORE_PASSWORD
    jks_private_key_alias: Annotated[String, Meta(description="The name of the key in a `jks_bundle`.")] = "1"

    def __post_init__(self) -> None:
        if max(map(len, (self.alt_names, self.ip_sans, self.uri_sans, self.other_sans))) > ALTERNATIVE_NAMES_MAX:
            raise InvalidRequest(TOO_MANY_NAMES)

    def check_formats(self) -> None:
        """Reject unknown formats and options."""
        if self.format not in ("pem", "der", "pem_bundle", *KEYSTORE_FORMATS):
            raise InvalidRequest(
                'the "format" path parameter must be "pem", "der", or "pem_bundle", or a key store: "pkcs12_bundle" or '
                '"jks_bundle"'
            )
        if self.private_key_format not in ("", "der", "pem", "pkcs8"):
            raise InvalidRequest('"private_key_format" must be "der", "pem" or "pkcs8"')
        if self.pkcs12_encoder not in ("", "modern2026", "modern2023"):
            raise InvalidRequest('"pkcs12_encoder" must be "modern2026" or "modern2023"')
        alias = self.jks_private_key_alias  # Java encodes NUL and characters beyond 16 bits in its own way.
        if not alias.isprintable() or max(alias, default="") > "\uffff":
            raise InvalidRequest('"jks_private_key_alias" must have only printable characters of 16 bits')


def merged[S: Struct](ctx: Context, current: S, body: S) -> S:
    """Return the `current` settings, with each field that the request contains taken from its decoded `body`.

    In a PATCH, null restores a field's default. In any other write, a field that is null keeps its current value.
    """
    is_patch = ctx.request.operation is Operation.PATCH
    sent = {name for name, value in ctx.request.parameters().items() if is_patch or value is not None}
    return structs.replace(current, **{name: getattr(body, name) for name in body.__struct_fields__ if name in sent})
