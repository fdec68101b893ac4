"""The declaration of commands, and their input.

A command is a function with the decorator `command`. The declaration has its usage line, flags and number of arguments; the
docstring is its help. The function gets a `Call` and returns the exit code, or raises an error of `conclave.client.errors`.
The API client is imported and created at the first use of `Call.client`. `parse_call` makes a `Call` from a command line.
"""

import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, NamedTuple, TextIO
lazy import getpass

from conclave.cli.flags import Flag, Kind, Values, parse_flags
from conclave.client.errors import EXIT_LOCAL, CommandError, ServerError, UsageError
from conclave.formats.text import printable
lazy from conclave.cli.settings import client_settings
lazy from conclave.client.api import Client
lazy from conclave.client.approvals import wait_for_result

ANY_NUMBER: Final = 1 << 30
"""The upper bound of commands that accept any number of arguments."""
_DECISIVE: Final = frozenset(
    {"address", "agent-address", "namespace", "mount", "path", "cas", "remove-data", "snapshot-id", "wrap-ttl"}
)
"""The flags that choose where a command acts, or that guard it. See `_check_overlooked`."""
_CONTROL: Final = r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]|\r(?!\n)"
"""Control characters other than tabs and line ends, and the characters that change the direction of text."""

HTTP_FLAGS: Final = (
    Flag("address", "Address of the server; https://127.0.0.1:8200 if not set.", variable="ADDR"),
    Flag("agent-address", "Address of an agent in front of the server.", variable="AGENT_ADDR"),
    Flag("approval-reason", "If a request needs an approval, why you want it. Approvers see this text."),
    Flag("ca-cert", "File with CA certificates (PEM) for the server's certificate.", variable="CACERT"),
    Flag("ca-path", "Directory of CA certificate files; -ca-cert has precedence.", variable="CAPATH"),
    Flag("client-cert", "File with the client's certificate (PEM).", variable="CLIENT_CERT"),
    Flag("client-key", "File with the private key of -client-cert (PEM).", variable="CLIENT_KEY"),
    Flag(
        "disable-redirects",
        "Do not follow redirects; otherwise, one is followed.",
        Kind.BOOLEAN,
        variable="DISABLE_REDIRECTS",
    ),
    Flag("header", "Additional header for every request, as name=value. Can be repeated.", Kind.PAIRS),
    Flag("mfa", "A one-time code for a login, as METHOD:CODE. Can be repeated.", Kind.STRINGS, variable="MFA"),
    Flag("namespace", "The namespace of the request.", variable="NAMESPACE", aliases=("ns",)),
    Flag("non-interactive", "Never prompt for input.", Kind.BOOLEAN),
    Flag("output-curl-string", "Print the request as a curl command instead of sending it.", Kind.BOOLEAN),
    Flag("output-policy", "Print a policy that allows the request instead of sending it.", Kind.BOOLEAN),
    Flag("policy-override", "Accepted for compatibility; has no effect.", Kind.BOOLEAN),
    Flag("server", "A named server; see `conclave servers`. Also set by CONCLAVE_SERVER."),
    Flag("tls-server-name", "Server name to expect in the certificate.", variable="TLS_SERVER_NAME"),
    Flag("tls-skip-verify", "Do not check the server's certificate.", Kind.BOOLEAN, variable="SKIP_VERIFY"),
    Flag("unlock-key", "Unlock key of a namespace with a locked API."),
    Flag("wait-for-approval", "If a request needs an approval, wait for it and go on.", Kind.BOOLEAN),
    Flag("wrap-ttl", "Wrap the response in a token with this lifetime.", Kind.DURATION, variable="WRAP_TTL"),
)
FORMAT: Final = Flag("format", "table, json or yaml; for `read` also raw.", default="table", variable="FORMAT")
FIELD: Final = Flag("field", "Print only this field; without a newline if the output is a pipe.")
OUTPUT_FLAGS: Final = (FIELD, FORMAT)
YES: Final = Flag("yes", "Do not ask for a confirmation.", Kind.BOOLEAN)
DR_TOKEN: Final = Flag("dr-token", "A token from `operator generate-root -dr-token`; it replaces the usual token.")


class Command(NamedTuple):
    """A registered command.

    Attributes:
        usage: the part after the program's name: "kv get [options] KEY".
        help: a summary in the first line; then details, with examples.
        flags: its own; `is_http` adds those of the client.
        arguments: minimum and maximum of their number.
        passes_arguments: whether the arguments are for another program, so that none of them is read as a flag.
        usage_exit_code: the exit code for wrong usage and local errors.
        own_formats: the values of -format that only this command has.
        has_trailing_flags: whether all flags may also follow the arguments. Vault's commands take them as arguments.
    """

    usage: str
    help: str
    flags: tuple[Flag, ...]
    arguments: tuple[int, int]
    is_http: bool
    run: Callable[[Call], int]
    passes_arguments: bool = False
    usage_exit_code: int = EXIT_LOCAL
    own_formats: tuple[str, ...] = ()
    has_trailing_flags: bool = False

    @property
    def synopsis(self) -> str:
        """The summary, in one line without a full stop."""
        return self.help.partition("\n")[0].rstrip(".")

    @property
    def all_flags(self) -> tuple[Flag, ...]:
        return (*self.flags, *HTTP_FLAGS) if self.is_http else self.flags


def command(
    usage: str,
    *flags: Flag,
    arguments: tuple[int, int] = (0, 0),
    is_http: bool = True,
    passes_arguments: bool = False,
    usage_exit_code: int = EXIT_LOCAL,
    own_formats: tuple[str, ...] = (),
    has_trailing_flags: bool = False,
) -> Callable[[Callable[[Call], int]], Command]:
    """Turn a function into a command; its docstring becomes the help."""

    def declare(function: Callable[[Call], int]) -> Command:
        text = (function.__doc__ or "").strip()
        return Command(
            usage=usage,
            help=text,
            flags=flags,
            arguments=arguments,
            is_http=is_http,
            run=function,
            passes_arguments=passes_arguments,
            usage_exit_code=usage_exit_code,
            own_formats=own_formats,
            has_trailing_flags=has_trailing_flags,
        )

    return declare


class Call:
    """One run of a command: its flags, arguments, environment and streams."""

    def __init__(
        self,
        values: Values,
        arguments: Sequence[str],
        *,
        environment: Mapping[str, str],
        stdin: TextIO,
        stdout: TextIO,
        stderr: TextIO,
    ) -> None:
        self.flags = values
        self.arguments = list(arguments)
        self.environment = environment
        self.stdin = stdin
        self.stdout = stdout
        self.stderr = stderr
        self.needs_token = True  # a login does not ask the token helper for the old token
        self._client: Client | None = None

    @property
    def client(self) -> Client:
        """The client, configured by flags, environment and the stored token."""
        if self._client is None:
            wait = None
            if self.flags.boolean("wait-for-approval"):
                wait = partial(wait_for_result, self.warn)
            is_script = not self.can_prompt
            settings = client_settings(
                self.flags, self.environment, self.warn, needs_token=self.needs_token, is_script=is_script
            )
            self._client = Client(settings, wait=wait)
            field = self.flags.text("field")
            wants_field_of_result = bool(field) and not field.startswith("wrapping_")
            sends_requests = not settings.show  # False with -output-curl-string or -output-policy
            if wants_field_of_result and sends_requests:
                # A request that needs an approval returns a wrapping token instead of its result, and -field would not
                # print that token. So such a request is denied instead, unless the client waits for the approval.
                self._client = self._client.needing_results()
        return self._client

    @property
    def format(self) -> str:
        """The chosen format: table, json, yaml, raw or pretty.

        Raises:
            UsageError: the format is unknown.
        """
        return format_named(self.flags.text("format") or "table")

    def out(self, text: str, end: str = "\n") -> None:
        """Print to stdout. A terminal gets escapes for control characters; a pipe gets the exact text."""
        if self.stdout.isatty():
            exact = text
            text = for_terminal(exact, is_json=self.flags.text("format").lower() in ("json", "raw"))
            if text != exact and self.flags.text("field"):
                self.warn("Control characters are shown as escapes. A file or a pipe gets the exact value.")
        self.stdout.write(text + end)

    def warn(self, text: str) -> None:
        """Print to stderr, with escapes for control characters: people read logs at terminals, too."""
        self.stderr.write(for_terminal(text) + "\n")

    def argument(self, position: int) -> str:
        """Return an argument; "" if it is missing."""
        return self.arguments[position] if position < len(self.arguments) else ""

    def path_argument(self, position: int = 0) -> str:
        """Return a path argument without surrounding slashes and spaces."""
        return self.argument(position).strip().strip("/")

    @property
    def wants_advice(self) -> bool:
        """Whether to add advice to Vault's messages. Scripts compare the messages, so they must set CONCLAVE_ADVICE."""
        return self.stderr.isatty() or os.environ.get("CONCLAVE_ADVICE", "").lower() in ("1", "true")

    @property
    def can_prompt(self) -> bool:
        return self.stdin.isatty() and not self.flags.boolean("non-interactive")

    def confirm(self, effects: Sequence[str]) -> None:
        """Print effects, if there are any, and raise `CommandError` unless the user agrees, or has given `YES`."""
        if not effects:
            return
        self.warn("\n".join(map(printable, [f"Server: {self.client.settings.destination}", *effects])))
        if not self.agrees("Continue?"):
            advice = "" if self.can_prompt else " Confirm this with -yes, or at a terminal."
            raise CommandError(f"Nothing is changed.{advice}")

    def confirm_at_terminal(self, effect: str) -> None:
        """Let a person confirm a loss, in a command that Vault runs without a question. Scripts go on.

        The question goes to stderr, so stderr must be a terminal, too. Otherwise, a script that is started at a terminal
        and hides its errors would wait at a question that nobody sees.
        """
        is_only_shown = self.flags.boolean("output-curl-string") or self.flags.boolean("output-policy")
        if self.flags.boolean(YES.name) or is_only_shown:
            return
        if self.can_prompt and self.stderr.isatty():
            self.confirm([effect])

    def agrees(self, question: str, *, by_default: bool = False) -> bool:
        """Ask a question, unless `YES` answers it. Without a terminal, the answer is no."""
        if self.flags.boolean(YES.name):
            return True
        if not self.can_prompt:
            return False
        print(question, "[Y/n] " if by_default else "[y/N] ", end="", file=self.stderr, flush=True)
        answer = (self.stdin.readline() or "no").strip().lower()  # The end of the input means no, whatever the default.
        return answer in ("y", "yes") if answer else by_default

    def prompt_hidden(self, prompt: str) -> str:
        """Prompt at the terminal, without echoing the input.

        Raises:
            CommandError: there is no terminal, -non-interactive is set, or the input is not text.
        """
        if self.flags.boolean("non-interactive"):
            raise CommandError("input is required, but -non-interactive forbids prompts")
        if not self.stdin.isatty():
            raise CommandError('stdin is not a terminal; pass "-" as the argument to read the value from stdin')

        try:
            return getpass.getpass(prompt, stream=self.stderr).strip()
        except EOFError:
            raise CommandError("\nno input") from None
        except UnicodeDecodeError:
            raise CommandError("\nthe input is not UTF-8") from None


def for_terminal(text: str, *, is_json: bool = False) -> str:
    """Escape the characters with which a stored text could control a terminal or reorder a line. Lines and tabs stay."""

    def escape(found: re.Match[str]) -> str:
        character = found[0]
        if is_json:
            return f"\\u{ord(character):04x}"
        return ascii(character)[1:-1]  # without the quotes

    return re.sub(_CONTROL, escape, text)


def format_named(name: str) -> str:
    """Return the canonical name of a format.

    Raises:
        UsageError: the format is unknown.
    """
    known = {"table": "table", "json": "json", "yaml": "yaml", "yml": "yaml", "raw": "raw", "pretty": "pretty"}
    if name.lower() not in known:
        raise UsageError(f"Invalid output format: {name}\nUse table, json or yaml.")
    return known[name.lower()]


@contextmanager
def doing(what: str) -> Iterator[None]:
    """Prefix the server's errors with the action that failed: `doing("Error sealing")`."""
    try:
        yield
    except ServerError as error:
        error.args = (f"{what}: {error}",)
        raise


def parse_call(declared: Command, words: Sequence[str], environment: Mapping[str, str] = os.environ) -> Call:
    """Parse a command line into the input of its command; the caller prints errors."""
    parsed = parse_flags(
        declared.all_flags,
        words,
        environment,
        passes_arguments=declared.passes_arguments,
        has_trailing_flags=declared.has_trailing_flags,
    )
    call = Call(
        parsed.values,
        parsed.arguments,
        environment=environment,
        stdin=sys.stdin,
        stdout=sys.stdout,
        stderr=sys.stderr,
    )
    has_format = any(flag.name == "format" for flag in declared.flags)
    if has_format and call.flags.text("format").lower() not in declared.own_formats:
        _ = call.format  # It raises for an unknown format, before the command has changed anything.
    if parsed.overlooked:
        _check_overlooked(call, declared, parsed.overlooked)
    try:
        check_count(declared.arguments, len(parsed.arguments))
    except UsageError as error:
        if call.wants_advice:
            error.args = (f"{error}\nUsage: conclave {declared.usage}",)
        raise
    return call


def _check_overlooked(call: Call, declared: Command, words: Sequence[str]) -> None:
    """Warn of `words`, the arguments that look like flags, or reject them if one is in `_DECISIVE`.

    As in Vault, a flag after the first argument is taken as an argument. For example, `write secret/a b=c -namespace=dev`
    would write in another namespace than the user has meant. If the flag has that value anyway, a warning is enough.
    """
    decisive = {
        name: flag for flag in declared.all_flags if flag.name in _DECISIVE for name in (flag.name, *flag.aliases)
    }
    for word in words:
        name, _, value = word.lstrip("-").partition("=")
        if name in decisive and value != call.flags.text(decisive[name].name):
            raise UsageError(
                f'Flags must precede the arguments: move -{name}. If it is data, put "--" before the arguments.'
            )
    late_flags = " ".join(word.partition("=")[0] for word in words)
    call.warn(f"Flags must precede the arguments. These are treated as arguments: [{late_flags}]")


def check_count(bounds: tuple[int, int], count: int) -> None:
    """Check the number of arguments.

    Raises:
        UsageError: there are too few or too many.
    """
    least, most = bounds
    if count < least:
        expected = f"{least}" if least == most else f"at least {least}"
        raise UsageError(f"Not enough arguments (expected {expected}, got {count})")
    if count > most:
        expected = f"{most}" if least == most else f"at most {most}"
        raise UsageError(f"Too many arguments (expected {expected}, got {count})")
