"""A directory server that tests start for themselves: Debian's slapd, with ldap:// and ldaps:// on loopback ports.

Where AppArmor confines slapd, its profile has to allow the directories of temporary files.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, closing, contextmanager, suppress

from conclave.sdk.connectors.ldap_client import DirectorySettings, EntryChange, ValueChange, connected, dn_value
from tests.support.programs import program
from tests.support.servers import Server, free_port

BASE = "dc=corp,dc=example"
PEOPLE = f"ou=people,{BASE}"
GROUPS = f"ou=groups,{BASE}"
ADMIN = (f"cn=admin,{BASE}", "admin-password")
CONFIG = """\
include "{schemas}/core.schema"
include "{schemas}/cosine.schema"
include "{schemas}/inetorgperson.schema"
# Attributes of Active Directory
attributetype ( 1.2.840.113556.1.4.656 NAME 'userPrincipalName' SUP name )
attributetype ( 1.2.840.113556.1.4.221 NAME 'sAMAccountName' SUP name )
attributetype ( 1.2.840.113556.1.4.146 NAME 'objectSid' EQUALITY octetStringMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.40 )
attributetype ( 1.2.840.113556.1.4.1301 NAME 'tokenGroups' EQUALITY octetStringMatch SYNTAX 1.3.6.1.4.1.1466.115.121.1.40 )
modulepath "{modules}"
moduleload back_mdb
{tls}
database mdb
maxsize 16777216
suffix {base}
rootdn {admin}
rootpw {password}
directory {directory}/data
dbnosync
"""


class Slapd(Server):
    """A directory with an administrator and a branch for people.

    Args:
        certificate: PEM files of its certificate and key, for TLS.
    """

    def __init__(self, certificate: tuple[str, str] | None = None) -> None:
        files = {"schemas": program("core.schema").parent, "modules": program("back_mdb.la").parent}
        super().__init__("nobody")
        self.secure_port = free_port()
        tls = ""
        if certificate is not None:
            pem, key = (self.write(name, text) for name, text in zip(("pem", "key"), certificate, strict=True))
            tls = f"TLSCertificateFile {pem}\nTLSCertificateKeyFile {key}"
        text = CONFIG.format(tls=tls, base=BASE, admin=ADMIN[0], password=ADMIN[1], directory=self.directory, **files)
        config = self.write("slapd.conf", text)
        self.run("/bin/mkdir", "data")
        urls = f"{self.url}/ ldaps://127.0.0.1:{self.secure_port}/" if certificate else f"{self.url}/"
        self.start(program("slapd"), "-f", config, "-h", urls, "-d", "0")

    def fill(self) -> None:
        """Add the branches."""
        self.add(BASE, {"objectClass": ["dcObject", "organization"], "o": ["corp"], "dc": ["corp"]})
        self.add(PEOPLE, {"objectClass": ["organizationalUnit"], "ou": ["people"]})
        self.add(GROUPS, {"objectClass": ["organizationalUnit"], "ou": ["groups"]})

    @property
    def url(self) -> str:
        return f"ldap://127.0.0.1:{self.port}"

    @property
    def login_config(self) -> dict[str, str]:
        """The fields for the auth method."""
        return {"url": self.url, "binddn": ADMIN[0], "bindpass": ADMIN[1], "userdn": PEOPLE, "groupdn": GROUPS}

    def settings(self, user: str = ADMIN[0], *passwords: str) -> DirectorySettings:
        """Return how to log in: as the administrator, or as somebody else."""
        return DirectorySettings((self.url,), user, passwords or ADMIN[1:])

    def add(self, dn: str, attributes: Mapping[str, list[str]]) -> None:
        """Add an entry."""
        values = [ValueChange("add", name, [each.encode() for each in texts]) for name, texts in attributes.items()]
        with connected(self.settings()) as directory:
            directory.change(EntryChange("add", dn, values))

    def add_person(self, name: str, **more: list[str]) -> str:
        """Add a person whose password is NAME-0, and return the DN."""
        dn, classes = f"cn={dn_value(name)},{PEOPLE}", ["inetOrgPerson", "extensibleObject"]
        self.add(dn, {"objectClass": classes, "cn": [name], "sn": [name], "userPassword": [f"{name}-0"], **more})
        return dn

    def add_group(self, name: str, *members: str, **more: list[str]) -> str:
        """Add a group with the DNs of its members, and return its DN."""
        dn, classes = f"cn={dn_value(name)},{GROUPS}", ["groupOfNames", "extensibleObject"]
        self.add(dn, {"objectClass": classes, "cn": [name], "member": list(members), **more})
        return dn

    def delete(self, dn: str) -> None:
        """Delete an entry."""
        with connected(self.settings()) as directory:
            directory.change(EntryChange("delete", dn))


@contextmanager
def slapd_server(certificate: tuple[str, str] | None = None) -> Iterator[Slapd]:
    """Yield a running directory server, and remove it."""
    server = Slapd(certificate)
    try:
        server.fill()
        yield server
    finally:
        server.remove()


@asynccontextmanager
async def listening(
    serve: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
) -> AsyncIterator[str]:
    """Yield the ldap:// address of a server on this event loop, whose connections a function serves."""
    tasks = []

    async def run(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            await serve(reader, writer)

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        tasks.append(asyncio.create_task(run(reader, writer)))

    async with await asyncio.start_server(accept, "127.0.0.1", 0, backlog=1024) as server:
        try:
            yield f"ldap://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


@asynccontextmanager
async def relay(port: int, delay: Callable[[], Awaitable[object]]) -> AsyncIterator[str]:
    """Yield another address of the directory at a port, at which each request waits for `delay`."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_delayed: bool) -> None:
        with closing(writer), suppress(OSError):
            while data := await reader.read(65_536):
                if is_delayed:
                    await delay()
                writer.write(data)

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        responses, requests = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(reader, requests, is_delayed=True), copy(responses, writer, is_delayed=False))

    async with listening(serve) as url:
        yield url
