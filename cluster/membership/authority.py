"""The cluster's authority as the state holds it, and the two steps that replace it. Pure, apart from new keys.

The *authority* is the CA that signs the certificates with which members connect to each other. After a leak, its key must
be replaced while the members stay connected:

    replace   a new key signs the members' certificates, and they trust both authorities
    drop      they trust only the new one

The old key certifies the new one (a *link*: "new with old" in RFC 4210, section 4.4), and members present the links with
their certificates. So they need not switch at the same time, and one that was left behind can tell why it is rejected.
A member only moves forward along the links: an older state never brings an authority back.

The stored form is the key's PEM. After a replacement, a line "History: " follows, with the other fields in Base64.
See docs/internals/adr/0048-replacing-the-authority.md.
"""

import base64
import datetime as dt
import hashlib
from typing import Final

from msgspec import Struct, msgpack, structs

from conclave.cluster.transport import certificates
from conclave.cluster.transport.certificates import LINKS_MAX, MEMBER_VALIDITY

_HISTORY: Final = b"History: "


class Issued(Struct, array_like=True, frozen=True):
    """The response to a certificate request. Sent from node to node.

    Attributes:
        certificate_pem: the new certificate, followed by the links.
        authority_pem: its authority's certificate, followed by those of replaced ones that are still trusted.
    """

    certificate_pem: bytes
    authority_pem: bytes


class Authority(Struct, array_like=True, frozen=True):
    """An authority. Stored: new fields go last, with defaults.

    In the methods, `known_pem` is what a member trusts now, in the form of `Issued.authority_pem`: the certificate of its
    own authority, followed by those of replaced ones.

    Attributes:
        serial: counts the steps; members announce the one that they have completed.
        links: PEM, the newest first.
        replaced: the certificates of earlier authorities that are not dropped yet, PEM.
        previous: the `fingerprint` of the one before.
    """

    key_pem: bytes
    serial: int = 0
    links: tuple[bytes, ...] = ()
    replaced: tuple[bytes, ...] = ()
    previous: bytes = b""

    def __repr__(self) -> str:
        return f"Authority(serial={self.serial})"

    @staticmethod
    def decode(stored: bytes) -> Authority:
        key_pem, _, history = stored.partition(_HISTORY)
        if not history:
            return Authority(key_pem)
        return structs.replace(msgpack.decode(base64.b64decode(history), type=Authority), key_pem=key_pem)

    def encode(self) -> bytes:
        history = base64.b64encode(msgpack.encode(structs.replace(self, key_pem=b"")))
        return self.key_pem + _HISTORY + history if self.serial else self.key_pem

    @property
    def fingerprint(self) -> bytes:
        """A hash of the key, for the head of an external store."""
        return hashlib.sha256(self.key_pem).digest()[:16]

    @property
    def is_replaceable(self) -> bool:
        """Whether one more replacement is possible before the earlier authorities are dropped."""
        # A successor needs one link for each authority that is still trusted: this one, and those in `replaced`. It keeps
        # only `LINKS_MAX` links.
        return len(self.replaced) < LINKS_MAX

    def successor(self, cluster_id: str, now: dt.datetime) -> Authority:
        """Return the authority after the first step."""
        assert self.is_replaceable, "the caller has asked"
        key_pem = certificates.new_private_key()
        # The link is a certificate for the new key, signed by the old key. `replaced` gets a self-signed one for the old key.
        link = certificates.authority_with(key_pem, cluster_id, now, signer_pem=self.key_pem)
        replaced = (certificates.authority_with(self.key_pem, cluster_id, now), *self.replaced)
        links = (link, *self.links)[:LINKS_MAX]
        return Authority(key_pem, serial=self.serial + 1, links=links, replaced=replaced, previous=self.fingerprint)

    def without_replaced(self) -> Authority:
        """Return the authority after the second step."""
        return structs.replace(self, serial=self.serial + 1, replaced=())

    def continues(self, known_pem: bytes) -> bool:
        """Tell whether this is a member's authority, or a successor of it."""
        # Both checks look only at the first certificate in `known_pem`, which is that of the member's own authority.
        return certificates.is_authority_key(known_pem, self.key_pem) or any(
            certificates.is_issued_by(link, known_pem) for link in self.links
        )

    def is_adopted(self, known_pem: bytes) -> bool:
        """Tell whether a member has a certificate of this authority, and trusts no dropped one."""
        if not certificates.is_authority_key(known_pem, self.key_pem):
            return False
        if self.replaced:  # Before the second step, the member may still trust earlier authorities.
            return True
        return len(certificates.split(known_pem)) == 1

    def issue(
        self,
        request_pem: bytes,
        *,
        known_pem: bytes,
        cluster_id: str,
        raft_id: int,
        node_id: str,
        now: dt.datetime,
        validity: dt.timedelta = MEMBER_VALIDITY,
    ) -> Issued:
        """Sign a request; raises like `sign_request`. `known_pem` is the signing node's; empty if it has no certificate."""
        if known_pem and certificates.is_authority_key(known_pem, self.key_pem):
            # The signing node already uses this key, so it passes on its own certificate of the authority. It leaves out
            # each replaced authority that it has dropped, even if its state is older and still lists that one.
            own, *trusted = certificates.split(known_pem)
            own = certificates.renewed_authority(own, self.key_pem, now)
            replaced = tuple(each for each in self.replaced if each in trusted)
        else:
            own = certificates.authority_with(self.key_pem, cluster_id, now)
            replaced = self.replaced
        certificate_pem = certificates.sign_request(
            request_pem,
            cluster_id=cluster_id,
            raft_id=raft_id,
            node_id=node_id,
            authority_pem=own,
            authority_key_pem=self.key_pem,
            now=now,
            validity=validity,
        )
        return Issued(b"".join((certificate_pem, *self.links)), b"".join((own, *replaced)))
