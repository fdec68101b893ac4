"""`completion`: a shell script that asks this program at each Tab, and the response to it.

At a Tab, the script runs `conclave completion -words SHELL`, which prints one candidate per line. The script passes the typed
command line in the variable CONCLAVE_LINE, because it can hold secrets, and other users can read a program's arguments.
"""

import re
import shlex
from contextlib import suppress
from typing import Final

from conclave.cli.command import Call, command
from conclave.cli.flags import Flag, Kind
from conclave.client.errors import EXIT_OK, UsageError
lazy from conclave.cli.hints.completing import completions

_EXIT_FILES: Final = 3
"""The exit status that tells a script to complete the names of files. The scripts have it as a literal 3."""
_SCRIPTS: Final = {
    "bash": """\
# bash completion for conclave; load it with: source <(conclave completion bash)
_conclave() {
    local line="${COMP_LINE:0:COMP_POINT}" words word
    local -x CONCLAVE_WORD="${2-${COMP_WORDS[COMP_CWORD]-}}"
    words=$(CONCLAVE_LINE="${line:-${COMP_WORDS[*]:0:COMP_CWORD+1}}" conclave completion -words bash 2>/dev/null)
    [[ $? == 3 ]] || compopt +o default 2>/dev/null
    COMPREPLY=()
    while IFS= read -r word; do [[ -z "$word" ]] || COMPREPLY+=("$word"); done <<<"$words"
    [[ "${COMPREPLY[0]-}" != */ ]] || compopt -o nospace 2>/dev/null || true
}
complete -o default -F _conclave conclave""",
    "zsh": """\
#compdef conclave
# zsh completion for conclave; after compinit, load it with: source <(conclave completion zsh)
_conclave() {
    local -a found
    found=(${(f)"$(CONCLAVE_LINE="${words[1,CURRENT]}" conclave completion -words zsh 2>/dev/null)"})
    if (( $? == 3 )); then compset -P '*[=@]'; _files; return; fi
    compadd -S '' -- ${(M)found:#*/}
    compadd -- ${found:#*/}
    (( $#found ))
}
if [[ $funcstack[1] == _conclave ]]; then _conclave; else compdef _conclave conclave; fi""",
    "fish": """\
# fish completion for conclave; load it with: conclave completion fish | source
function __conclave_words
    set -lx CONCLAVE_LINE (commandline -cp)
    conclave completion -words fish 2>/dev/null
    if test $status = 3
        complete -C "__conclave_files "(commandline -ct)
    end
end
complete -c conclave -f -a '(__conclave_words)'""",
}


@command(
    "completion bash|zsh|fish",
    Flag("words", "Used by the printed script: print the words that complete the line in CONCLAVE_LINE.", Kind.BOOLEAN),
    arguments=(1, 1),
    is_http=False,
)
def completion(call: Call) -> int:
    """Print a shell script that completes commands, flags, paths, mounts, policies and servers.

    $ source <(conclave completion bash)
    """
    shell = call.argument(0)
    if shell not in _SCRIPTS:
        raise UsageError(f"no completion for {shell}; supported shells are bash, zsh and fish")
    if not call.flags.boolean("words"):
        call.out(_SCRIPTS[shell])
        return EXIT_OK

    words, quote = _split(call.environment.get("CONCLAVE_LINE", ""))
    preceding = words[1:-1]  # without the program's name
    typed = words[-1]
    # Bash also breaks words at "=", ":" and perhaps "@", and replaces only the last part: "j" of "-format=j". Its script
    # passes that part in CONCLAVE_WORD.
    start = call.environment.get("CONCLAVE_WORD", "")
    found = completions(preceding, typed, call.environment)
    if found is None:
        return _EXIT_FILES
    for word in found:
        call.out(_for_bash(start, word.removeprefix(typed), quote) if shell == "bash" else word)
    return EXIT_OK


def _split(line: str) -> tuple[list[str], str]:
    """Return the words of a line, of which the last may be empty, and the quotation mark that is still open."""
    for quote in ("", "'", '"'):
        with suppress(ValueError):
            # Try each way to close the line. The added "." keeps an empty last word: "kv get " ends in "", not in "get".
            *words, last = shlex.split(f"{line}.{quote}")
            return [*words, last[:-1]], quote
    raise AssertionError("at most one quotation mark is open")


def _for_bash(start: str, rest: str, quote: str) -> str:
    """Return the text with which Bash replaces `start`, the typed part of a word; "" if no text is safe.

    `rest` completes the word, and may come from a name on the server. Bash inserts the text unchanged, so a secret named
    `$(reboot)` would become a command. Special characters are therefore escaped. Inside an open `quote`, a name with one of
    the characters that can be special there is not offered.
    """
    if quote:
        return "" if re.search(r"""[$`!\\'"]""", rest) else start + rest
    trailing_backslashes = len(start) - len(start.rstrip("\\"))
    if trailing_backslashes % 2:
        return ""  # The typed backslash would undo the first escape.
    return start + re.sub(r"[^\w/.,+-]", r"\\\g<0>", rest)
