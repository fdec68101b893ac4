"""The words that can complete a command line: commands, flags, paths, mounts, policies and servers.

A *source* is a function that returns the candidates for one flag's value or one argument. Most sources are methods of `_Line`
that ask the server. `_FLAGS` and `_ARGUMENTS` say which source applies where. Without one, the shell completes file names.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from conclave.cli.command import Command
from conclave.cli.flags import Kind, Values, parse_flags
from conclave.cli.hints.probes import Probe
from conclave.cli.registry import REGISTRY, find, load
from conclave.cli.settings import client_settings
from conclave.cli.usage import members
from conclave.client.named_servers import NamedServers

_KV_TYPES: Final = ("kv", "generic", "cubbyhole", "ns_cubbyhole")


def completions(words: Sequence[str], typed: str, environment: Mapping[str, str]) -> list[str] | None:
    """Return the words that start with `typed`, and can follow `words`; None where a file's name may follow.

    Raises:
        CommandError: the line is wrong, or the server does not tell.
    """
    if words and words[0] == "help":
        words = words[1:]
    name, rest = find(words)
    found: Iterable[str] | None
    if name not in REGISTRY:  # It is a group of commands, such as "kv", or "" for the top level.
        found = [] if rest else _subcommands(name)
    elif members(name) and not rest and not typed.startswith("-"):  # The command also has subcommands.
        found = _subcommands(name)
    else:
        found = _of_command(name, load(name), rest, typed, environment)
    if found is None:
        return None
    return sorted({each for each in found if each.startswith(typed) and each.isprintable()})


def _subcommands(group: str) -> list[str]:
    return [each.rpartition(" ")[2] for each in members(group)]


def _of_command(
    name: str, declared: Command, words: list[str], typed: str, environment: Mapping[str, str]
) -> Iterable[str] | None:
    """Return the candidates for a flag's name, a flag's value or an argument; None if there is no source for them."""
    if typed.startswith("-") and "=" not in typed:
        return [f"-{each.name}" for each in declared.all_flags]
    flag = ""  # the flag whose value is being typed
    prefix = ""
    if typed.startswith("-"):  # -flag=value
        flag, _, typed = typed.partition("=")
        prefix = f"{flag}="
    elif words and _takes_value(declared, words[-1]):  # -flag value
        *words, flag = words
    parsed = parse_flags(declared.all_flags, words, environment, passes_arguments=declared.passes_arguments)
    source = _source_of_flag(name, flag) if flag else _source_of_argument(name, len(parsed.arguments))
    if source is None:
        return None
    return [prefix + each for each in source(_Line(parsed.values, environment, typed))]


def _takes_value(declared: Command, word: str) -> bool:
    """Tell whether a word is a flag whose value follows it."""
    if not word.startswith("-"):
        return False
    name = word.lstrip("-")
    return any(name in (each.name, *each.aliases) for each in declared.all_flags if each.kind is not Kind.BOOLEAN)


def _source_of_flag(command_name: str, flag: str) -> _Source | None:
    name = flag.lstrip("-")
    return _FLAGS.get(f"{command_name} -{name}") or _FLAGS.get(f"-{name}")


def _source_of_argument(command_name: str, position: int) -> _Source | None:
    sources = _ARGUMENTS.get(command_name)
    if sources is None:
        group = command_name.partition(" ")[0]
        sources = _ARGUMENTS.get(group, ())
    return sources[position] if position < len(sources) else None


class _Line:
    """The sources of names, for the server that a line's flags choose. They ask it through a `Probe` (`probes.py`)."""

    def __init__(self, flags: Values, environment: Mapping[str, str], typed: str) -> None:
        self._flags = flags
        self._environment = environment
        self._typed = typed

    def servers(self) -> Iterable[str]:
        return NamedServers(self._environment).names()

    def engines(self) -> Iterable[str]:
        return [each for each in self._probe().mounts if not each.startswith("auth/")]

    def methods(self) -> Iterable[str]:
        return [each.removeprefix("auth/") for each in self._probe().mounts if each.startswith("auth/")]

    def policies(self) -> Iterable[str]:
        return _listed(self._probe(), "sys/policies/acl")

    def namespaces(self) -> Iterable[str]:
        return _listed(self._probe(), "sys/namespaces")

    def secrets(self) -> Iterable[str]:
        """Paths as the kv commands take them."""
        return self.readable(_KV_TYPES)

    def readable(self, types: Sequence[str] = ()) -> Iterable[str]:
        """Paths as `run` takes them: those of kv engines have no `data/`.

        Until a whole mount is typed, the candidates are the mounts of these `types`; all mounts if `types` is empty.
        """
        probe = self._probe()
        folder = self._folder()
        path = f"{self._flags.text('mount').strip('/')}/{folder}".lstrip("/")
        if not (mount := probe.mount_of(path)):
            return [name for name, each in probe.mounts.items() if not types or each.get("type") in types]
        if _is_versioned(probe, mount):
            path = f"{mount}metadata/{path.removeprefix(mount)}"
        return [folder + each for each in _listed(probe, path)]

    def paths(self) -> Iterable[str]:
        """Paths of the API."""
        probe = self._probe()
        folder = self._folder()
        if not (mount := probe.mount_of(folder)):
            return probe.mounts
        if not _is_versioned(probe, mount):
            return [folder + each for each in _listed(probe, folder)]
        # In kv version 2, a route such as `data/` follows the mount. The names below each route are listed at `metadata/`.
        route, _, below = folder.removeprefix(mount).partition("/")
        names = _listed(probe, f"{mount}metadata/{below}") if route else ["config", "data/", "metadata/"]
        return [folder + each for each in names]

    def _folder(self) -> str:
        """Return the typed word up to its last slash: "secret/" for "secret/sh"."""
        return self._typed[: self._typed.rfind("/") + 1]

    def _probe(self) -> Probe:
        return Probe(client_settings(self._flags, self._environment, lambda _: None))


def _is_versioned(probe: Probe, mount: str) -> bool:
    return bool((probe.mounts[mount].get("options") or {}).get("version") == "2")


def _listed(probe: Probe, path: str) -> list[str]:
    """Return the names at a path."""
    if probe.has_unlimited_uses is False:  # A key press must not use up a token. None means that it is unknown.
        return []
    # Engines list the names for `creds/` at `roles/`.
    mount = probe.mount_of(path)
    if path in (f"{mount}creds/", f"{mount}static-creds/") and probe.mounts[mount].get("type") not in _KV_TYPES:
        path = path.removesuffix("creds/") + "roles/"
    return probe.names(path)


_Source = Callable[[_Line], Iterable[str]]
_FLAGS: Final[dict[str, _Source]] = {
    **dict.fromkeys(("-namespace", "-ns"), _Line.namespaces),
    "-format": lambda _: ("json", "table", "yaml"),
    "-mount": _Line.engines,
    "-policy": _Line.policies,
    "-server": _Line.servers,
    "kv find -path": _Line.secrets,
    "run -path": _Line.readable,
}
"""The source of each flag's value. A key with a command's name applies to that command only, and has precedence."""
_ARGUMENTS: Final[dict[str, tuple[_Source, ...]]] = {
    **dict.fromkeys(("read", "write", "patch", "delete", "list", "scan"), (_Line.paths,)),
    **dict.fromkeys(("path-help", "recover", "token capabilities"), (_Line.paths,)),
    **dict.fromkeys(("auth disable", "auth tune"), (_Line.methods,)),
    **dict.fromkeys(("kv copy", "kv diff", "kv move"), (_Line.secrets, _Line.secrets)),
    **dict.fromkeys(("policy delete", "policy read", "policy write"), (_Line.policies,)),
    **dict.fromkeys(("secrets disable", "secrets move", "secrets tune", "pki health-check"), (_Line.engines,)),
    **dict.fromkeys(("servers remove", "servers use"), (_Line.servers,)),
    "auth move": (lambda line: [f"auth/{each}" for each in line.methods()],),
    "completion": (lambda _: ("bash", "fish", "zsh"),),
    "kv": (_Line.secrets,),
    "namespace": (_Line.namespaces,),
    "policy explain": (lambda _: ("create", "delete", "list", "patch", "read", "scan", "update"), _Line.paths),
}
"""The source of each argument, by the name of the command or of its group."""
