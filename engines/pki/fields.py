"""Fields that several operations share, and the merging of partial writes."""

from typing import Annotated, Final, TypeAlias, TypeVar

from msgspec import Meta, Struct, structs

from conclave.core.contract import Context, Operation
from conclave.core.durations import Seconds

S = TypeVar("S", bound=Struct)

NAMES_MAX: Final = 256
"""Names in one certificate, and entries in most lists. Public authorities allow 100 to 250."""
TEXT_CHARACTERS_MAX: Final = 1024
"""The longest name, pattern or URL."""

Text: TypeAlias = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]
Texts: TypeAlias = Annotated[list[Text], Meta(max_length=NAMES_MAX)]
Csr: TypeAlias = Annotated[str, Meta(description="The certificate signing request, in PEM form.")]
IssuerRef: TypeAlias = Annotated[Text, Meta(description="The name or id of the issuer, or `default`.")]
IssuerName: TypeAlias = Annotated[str, Meta(description="A name for the issuer, unique in the mount.")]
KeyName: TypeAlias = Annotated[str, Meta(description="A name for the key, unique in the mount.")]
KeyRef: TypeAlias = Annotated[Text, Meta(description="For the type `existing`: the name or id of the key.")]
KeyType: TypeAlias = Annotated[Text, Meta(description="`rsa`, `ec` or `ed25519`.")]
KeyBits: TypeAlias = Annotated[
    int, Meta(description="RSA: 2048 (default), 3072, 4096 or 8192. EC: 224, 256 (default), 384 or 521.")
]
SignatureBits: TypeAlias = Annotated[int, Meta(description="The hash of RSA signatures: 256 (default), 384 or 512.")]
UsePss: TypeAlias = Annotated[bool, Meta(description="Use PSS instead of PKCS#1 v1.5 for RSA signatures.")]
KeyUsages: TypeAlias = Annotated[Texts, Meta(description="Key usages, such as `DigitalSignature`.")]
Purposes: TypeAlias = Annotated[Texts, Meta(description="Extended key usages, such as `ServerAuth`.")]
PurposeOids: TypeAlias = Annotated[Texts, Meta(description="Further extended key usages, as OIDs.")]
Backdating: TypeAlias = Annotated[Seconds, Meta(description="How far in the past the validity starts.")]
SubjectPart: TypeAlias = Annotated[Texts, Meta(description="The values of this attribute in the subject.")]
MarksLeaf: TypeAlias = Annotated[bool, Meta(description="Add basic constraints that say `CA:FALSE`.")]


class CertificateFields(Struct):
    """The names, lifetime and format of a requested certificate."""

    common_name: Annotated[Text, Meta(description="The common name.")] = ""
    alt_names: Annotated[Texts, Meta(description="Further host names and email addresses.")] = []
    ip_sans: Annotated[Texts, Meta(description="IP addresses.")] = []
    uri_sans: Annotated[Texts, Meta(description="URIs.")] = []
    other_sans: Annotated[Texts, Meta(description="Other names, each as `OID;UTF8:value`.")] = []
    serial_number: Annotated[Text, Meta(description="The subject's serial number, not the certificate's.")] = ""
    user_ids: Annotated[Texts, Meta(description="User ids in the subject.")] = []
    exclude_cn_from_sans: Annotated[bool, Meta(description="Omit the common name from the alternative names.")] = False
    ttl: Annotated[Seconds, Meta(description="The lifetime; by default that of the role or mount.")] = 0
    not_before: Annotated[Text, Meta(description="The start of the validity, as `YYYY-MM-DDTHH:MM:SSZ`.")] = ""
    not_after: Annotated[Text, Meta(description="The end of the validity, instead of `ttl`.")] = ""
    format: Annotated[str, Meta(description="`pem`, `der` (in Base64) or `pem_bundle`.")] = "pem"
    private_key_format: Annotated[str, Meta(description="`pkcs8` returns a private key as PKCS#8.")] = "der"


def merged(ctx: Context, present: S, body: S) -> S:
    """Return settings with the fields that the request contains. In a PATCH, null restores a field's default."""
    is_patch = ctx.request.operation is Operation.PATCH
    sent = {name for name, value in ctx.request.parameters().items() if is_patch or value is not None}
    return structs.replace(present, **{name: getattr(body, name) for name in body.__struct_fields__ if name in sent})
