"""Help texts, generated from the declarations of commands, groups and the program; and the error for an unknown command.

A command's *full name* has all its words, such as "operator raft join". A *group* is the start of such names, such as
"operator" or "operator raft". Its *members* are the commands and groups with one more word. The group "" is the program.
"""

from collections.abc import Sequence
from typing import Final

from conclave.cli.command import HTTP_FLAGS, Command
from conclave.cli.flags import Flag, Kind
from conclave.cli.registry import COMMON, GROUPS, REGISTRY, load
from conclave.cli.table import wrapped
from conclave.client.spelling import nearest

PROGRAM: Final = "conclave"
_WORD_CHARACTERS_MAX: Final = 24
"""The error for an unknown command does not quote a longer word: it may be a token or a key share."""
_SYNONYMS: Final = (
    ("list", "ls"),
    ("move", "mv", "rename"),
    ("copy", "cp"),
    ("delete", "remove", "disable", "revoke", "rm", "del"),
    ("get", "read", "lookup", "show", "cat"),
    ("put", "write", "create", "add", "enable", "set"),
    ("use", "switch"),
    ("run", "exec"),
)


def command_help(declared: Command) -> str:
    """Return the help of a command: usage, description, its flags, the client's flags."""
    parts = [f"Usage: {PROGRAM} {declared.usage}", _indented(declared.help)]
    if declared.flags:
        parts.append("Command options:\n\n" + "\n\n".join(map(_flag_help, declared.flags)))
    if declared.is_http:
        parts.append("Client options:\n\n" + "\n\n".join(map(_flag_help, HTTP_FLAGS)))
    return "\n\n".join(parts) + "\n"


def group_help(group: str) -> str:
    """Return the help of a group; "" is the program itself."""
    if not group:
        common = _listing([(name, synopsis(name)) for name in COMMON])
        others = _listing([(name, synopsis(name)) for name in members("") if name not in COMMON])
        return f"Usage: {PROGRAM} <command> [args]\n\nCommon commands:\n{common}\n\nOther commands:\n{others}\n"
    listed = _listing([(name.rpartition(" ")[2], synopsis(name)) for name in members(group)])
    return f"Usage: {PROGRAM} {group} <subcommand> [options] [args]\n\n  {GROUPS[group]}.\n\nSubcommands:\n{listed}\n"


def members(group: str) -> list[str]:
    """Return the full names of a group's direct members, sorted."""
    depth = len(group.split())
    start = group + " " if group else ""
    names = {" ".join(name.split()[: depth + 1]) for name in (*REGISTRY, *GROUPS) if name.startswith(start)}
    return sorted(names - {group})


def synopsis(name: str) -> str:
    """Return the summary of a command or group."""
    try:
        return GROUPS[name] if name in GROUPS else load(name).synopsis
    except ImportError:
        return "(needs the full package)"


def unknown_command(group: str, words: Sequence[str]) -> str:
    """Return the error for words that name no member of a group, with the command that was probably meant."""
    word = words[0]
    start = f"{PROGRAM} {group}".strip()
    if word.startswith("-"):
        flag = word.partition("=")[0]
        return f"Error: the flag {flag} must follow the whole name of a command.\n`{start} -h` lists the commands."
    meant = _probably_meant(group, word)
    advice = f" Did you mean `{PROGRAM} {meant}`?" if meant else ""
    named = f' "{word}"' if len(word) <= _WORD_CHARACTERS_MAX else ""
    return f"Error: unknown command{named}.{advice}\n`{start} -h` lists the commands."


def _probably_meant(group: str, word: str) -> str | None:
    """Return the full name of the command or group that an unknown word may mean; None if there is none.

    Within a group, a member that is a synonym of the word comes first, and then a name in a subgroup that ends with the word.
    At the top level, these two swap places. The last resort is a member with a similar spelling.
    """
    member_by_word = {name.rpartition(" ")[2]: name for name in members(group)}
    synonyms = []
    for family in _SYNONYMS:
        if word in family:
            synonyms += [member_by_word[each] for each in family if each in member_by_word]
    in_subgroups = [name for name in (*REGISTRY, *GROUPS) if name.startswith(group) and name.endswith(f" {word}")]
    in_subgroups.sort(key=len)
    candidates = synonyms + in_subgroups if group else in_subgroups + synonyms
    if candidates:
        return candidates[0]
    return member_by_word.get(nearest(word, member_by_word))


def _listing(entries: list[tuple[str, str]]) -> str:
    width = max((len(name) for name, _ in entries), default=0)
    return "\n".join(f"    {name:{width}}    {text}" for name, text in entries)


def _indented(text: str) -> str:
    return "\n".join("  " + line if line else "" for line in text.split("\n"))


def _flag_help(flag: Flag) -> str:
    sample = "" if flag.kind is Kind.BOOLEAN else f"=<{_value_name(flag.kind)}>"
    names = ", ".join(f"-{name}{sample}" for name in (flag.name, *flag.aliases))
    default = f" The default is {flag.default}." if flag.default not in (None, "", False) else ""
    variable = f" Also set by BAO_{flag.variable} or VAULT_{flag.variable}." if flag.variable else ""
    return f"  {names}\n" + wrapped(flag.help + default + variable, "      ")


def _value_name(kind: Kind) -> str:
    return "string" if kind is Kind.STRINGS else kind.value
