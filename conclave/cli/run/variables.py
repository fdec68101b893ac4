"""The environment of the program that `conclave run` starts: what it inherits, and what the secrets add.

Each key of a secret becomes a variable. With a key such as LD_PRELOAD or https_proxy, the writer of a secret could run code
on the reader's machine, or redirect its traffic. So `check` rejects the names that common loaders, shells, interpreters and
clients obey. No such list is complete: a program may obey any variable.

The program inherits the caller's token only on request (`inherited`).
"""

import os
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from conclave.cli.run.platforms import native
from conclave.cli.run.selections import shell_name
from conclave.cli.settings import NO_SERVER, SERVER_VARIABLES
from conclave.client.errors import CommandError
from conclave.client.http_proxy import OWN_VARIABLES
from conclave.client.named_servers import SERVER_VARIABLE
from conclave.client.settings import Settings
from conclave.formats.documents.json_text import compact_json
from conclave.formats.text import printable

VARIABLE_BYTES_MAX: Final = (128 << 10) - 1
"""Linux's limit for NAME=value (MAX_ARG_STRLEN)."""
TOKEN_CHARACTERS_MIN: Final = 16
"""A shorter token, such as "root" in development, also occurs in variables that have nothing to do with it."""

_DANGEROUS: Final = {
    "decides which programs, libraries or settings are loaded": f"""
        PATH HOME TMPDIR XDG_* LD_* DYLD_* LIBPATH SHLIB_PATH GLIBC_TUNABLES GCONV_PATH GETCONF_DIR LOCPATH NLSPATH MALLOC_*
        TERMINFO* TERMCAP OPENSSL_* GTK_MODULES GTK_PATH GIO_EXTRA_MODULES GIO_MODULE_DIR QT_PLUGIN_PATH SASL_PATH KRB5_CONFIG
        GNUPGHOME KUBECONFIG DOCKER_CONFIG AWS_CONFIG_FILE AWS_SHARED_CREDENTIALS_FILE CURL_HOME WGETRC PSQLRC
        {native.LOADER_VARIABLES}""",
    "changes what a shell runs": """
        SHELL ENV BASH_* BASHOPTS SHELLOPTS IFS CDPATH FPATH GLOBIGNORE HISTFILE INPUTRC MAILPATH PROMPT_COMMAND
        PS0 PS1 PS2 PS3 PS4 ZDOTDIR""",
    "changes what an interpreter or a build tool runs": """
        PYTHONPATH PYTHONHOME PYTHONSTARTUP PYTHONINSPECT PYTHONWARNINGS PYTHONBREAKPOINT PYTHONUSERBASE PYTHONEXECUTABLE
        PYTHONPLATLIBDIR PYTHONPYCACHEPREFIX PYTEST_ADDOPTS PYTEST_PLUGINS PIP_* NODE_OPTIONS NODE_PATH
        NODE_REPL_EXTERNAL_MODULE BUN_OPTIONS npm_config_* PERL5* PERLLIB RUBYOPT RUBYLIB RUBYPATH GEM_HOME GEM_PATH
        BUNDLE_GEMFILE CLASSPATH JAVA_HOME JAVA_OPTS JAVA_TOOL_OPTIONS *_JAVA_OPTIONS MAVEN_OPTS GRADLE_OPTS PHPRC
        PHP_INI_SCAN_DIR LUA_* TCLLIBPATH R_PROFILE* ERL_FLAGS ERL_AFLAGS ERL_ZFLAGS ERL_LIBS DOTNET_STARTUP_HOOKS
        DOTNET_ADDITIONAL_DEPS DOTNET_ROOT CORECLR_* GOFLAGS GOPROXY GOROOT RUSTC* RUSTFLAGS CC CXX MAKEFLAGS MAKEFILES
        NODE_COMPILE_CACHE YARN_RC_FILENAME YARN_YARN_PATH YARN_*REGISTRY YARN_NPM_REGISTRY_SERVER UV_*INDEX UV_*INDEX_URL
        CARGO_HOME CARGO_*RUNNER GOENV GOTOOLCHAIN TF_CLI_* ANSIBLE_CONFIG""",
    "names a command that other programs run": """
        EDITOR VISUAL PAGER MANPAGER BROWSER LESSOPEN LESSCLOSE VIMINIT EXINIT RSYNC_RSH TAR_OPTIONS
        *_ASKPASS GIT_*EDITOR KUBE_EDITOR SUDO_EDITOR AWS_PAGER GIT_PAGER PSQL_PAGER SYSTEMD_PAGER""",
    "changes what git runs": """
        GIT_SSH GIT_SSH_COMMAND GIT_CONFIG* GIT_DIR GIT_COMMON_DIR GIT_WORK_TREE GIT_EXEC_PATH GIT_EXTERNAL_DIFF
        GIT_PROXY_COMMAND GIT_TEMPLATE_DIR GIT_ALLOW_PROTOCOL""",
    "redirects connections": """
        http_proxy https_proxy ftp_proxy grpc_proxy all_proxy no_proxy HOSTALIASES LOCALDOMAIN RES_OPTIONS RESOLV_HOST_CONF
        AWS_ENDPOINT_URL* DOCKER_HOST SSH_AUTH_SOCK""",
    "changes the security of TLS": """
        SSL_CERT_FILE SSL_CERT_DIR SSLKEYLOGFILE REQUESTS_CA_BUNDLE CURL_CA_BUNDLE AWS_CA_BUNDLE GIT_SSL_* NODE_EXTRA_CA_CERTS
        NODE_TLS_REJECT_UNAUTHORIZED PYTHONHTTPSVERIFY GRPC_DEFAULT_SSL_ROOTS_FILE_PATH""",
    "is a setting of the vault's clients": "VAULT_* BAO_* CONCLAVE_*",
}
"""Names by their effect. `*` stands for any characters; names in lower case count in any case."""
_EFFECTS: Final = {pattern: effect for effect, patterns in _DANGEROUS.items() for pattern in patterns.split()}
_PREFIXES: Final = ("VAULT_", "BAO_")
# In JSON text: the escape of "&", "<" or ">", with its code as group 1; or else the start of any other escape. Matching the
# others, too, keeps the second half of an escaped backslash from starting an escape.
_ESCAPE: Final = re.compile(r"\\u00(26|3c|3e)|\\.")


class Variable(NamedTuple):
    """A variable for the program.

    Attributes:
        value: as the secret has it.
        key: its key in the secret, from which `name` is derived; "" for a template.
        path: of the secret; "" for a template.
        overrides: whether it is meant to replace an earlier one.
    """

    name: str
    value: Any
    key: str = ""
    path: str = ""
    overrides: bool = False

    @property
    def text(self) -> str:
        return text_of(self.value)

    @property
    def origin(self) -> str:
        return f'key "{self.key}" of {self.path}' if self.path else "template"


def check(variables: Iterable[Variable], allowed: Collection[str]) -> None:
    """Raise a `CommandError` that names all variables that are dangerous, or that an environment cannot hold."""
    allowed_names = {_folded(name) for name in allowed}
    problems = []
    for each in variables:
        problem = _problem(_folded(each.name), each.text, allowed_names)
        if problem:
            renamed = "" if each.name == each.key else f", as {each.name},"
            problems.append(printable(f"The {each.origin}{renamed} {problem}"))
    if problems:
        raise CommandError("\n".join(problems))


def merged(variables: Iterable[Variable], base: Mapping[bytes, bytes] | None = None) -> dict[bytes, bytes]:
    """Return an environment with the variables: text as UTF-8, other types as JSON. A later one wins."""
    by_name = {_folded(each.name): each for each in variables}
    kept = {name: value for name, value in (base or {}).items() if _folded(os.fsdecode(name)) not in by_name}
    return kept | {each.name.encode(): each.text.encode() for each in by_name.values()}


def warnings_about(variables: Iterable[Variable]) -> Iterator[str]:
    """Yield a warning for the variables that may not arrive: a later one has their name, or a shell drops it."""
    by_name: dict[str, Variable] = {}
    dropped: dict[str, list[str]] = {}
    for each in variables:
        earlier = by_name.get(_folded(each.name), each)  # The first of a name is compared with itself.
        by_name[_folded(each.name)] = each
        if earlier.text != each.text and not each.overrides:
            remedy = (
                f"rename={each.key}:NAME" if earlier.path == each.path else "prefix=NAME_ (for a folder, ?prefix=*_)"
            )
            yield printable(
                f"Warning: in {each.name}, the {each.origin} replaces the {earlier.origin}. "
                f"To keep both, end the path with ?{remedy}. If you mean it, with ?override=true."
            )
        if each.path and not (each.name.isascii() and each.name.isidentifier()):
            dropped.setdefault(each.path, []).append(each.name)
    for path, names in dropped.items():
        yield printable(
            f"Warning: a shell may drop these variables of {path}: {', '.join(names)}. "
            f"End the path with ?names=upper for names such as {shell_name(names[0])}, or with ?rename=KEY:NAME."
        )


def _folded(name: str) -> str:
    """Return a name in the form in which this operating system compares the names of variables."""
    return name.upper() if native.IGNORES_CASE else name


def text_of(value: Any) -> str:
    """Return text as it is, and anything else as JSON without Go's escapes for HTML."""
    if isinstance(value, str):
        return value
    return _ESCAPE.sub(_without_html_escape, compact_json(value))


def _without_html_escape(found: re.Match[str]) -> str:
    code = found[1]
    return chr(int(code, 16)) if code else found[0]


def _problem(key: str, text: str, allowed: Collection[str]) -> str:
    """Return why a variable is rejected, as the end of a sentence; "" if it is accepted."""
    if not key or "=" in key or "\0" in key:
        return "cannot be the name of a variable"
    if "\0" in text:
        return "has a null character in its value, which a variable cannot hold"
    try:
        if len(f"{key}={text}".encode()) > VARIABLE_BYTES_MAX:
            return f"is too large for a variable: the limit is {VARIABLE_BYTES_MAX} bytes with the name"
    except UnicodeEncodeError:
        return "is not valid Unicode"
    if key in allowed:
        return ""
    effect = _effect(key) or _effect(key.lower())  # The patterns in lower case match a name in any case.
    if not effect:
        return ""
    return f"{effect}. Rename it; or, if you trust everybody who may write the secret, add -allow={key}"


def _effect(name: str) -> str:
    for pattern, effect in _EFFECTS.items():
        if _matches(name, pattern):
            return effect
    return ""


def _matches(name: str, pattern: str) -> bool:
    start, star, end = pattern.partition("*")
    if not star:
        return name == pattern
    return name.startswith(start) and name.endswith(end)


def original(environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return this process's environment without the LC_CTYPE that Python adds in the C locale (PEP 538)."""
    with suppress(OSError):  # /proc has the variables with which the process started, separated by null bytes.
        if b"\0LC_CTYPE=" not in b"\0" + Path("/proc/self/environ").read_bytes():
            return {name: value for name, value in environment.items() if name != "LC_CTYPE"}
    return environment


def inherited(environment: Mapping[str, str], settings: Settings, *, passes_token: bool) -> dict[bytes, bytes]:
    """Return the variables that the program inherits from the caller.

    With `passes_token`, they include the caller's token and the settings of its server. Otherwise, every variable that holds
    a token is left out.
    """
    if passes_token:
        dropped = _server_variables(settings)
        added = _login_variables(environment, settings)
    else:
        dropped = _credential_variables(environment, settings)
        added = {}
    kept = {name: value for name, value in environment.items() if name not in dropped} | added
    return {os.fsencode(name): os.fsencode(value) for name, value in kept.items()}


def _server_variables(settings: Settings) -> set[str]:
    """Return the names of the variables that could send a passed token elsewhere."""
    names = {prefix + name for prefix in _PREFIXES for name in SERVER_VARIABLES}
    if not settings.address.startswith("https://"):
        # These name an HTTP proxy, such as VAULT_PROXY_ADDR. Without TLS, Vault's clients would show it the token.
        names.update(OWN_VARIABLES)
    return names


def _login_variables(environment: Mapping[str, str], settings: Settings) -> dict[str, str]:
    """Return the token and its server's settings as VAULT_ variables, and as those BAO_ variables that the caller has."""
    login = _login(settings)
    variables = {}
    for prefix in _PREFIXES:
        for name, value in login.items():
            is_wanted = prefix == "VAULT_" or prefix + name in environment
            if value and is_wanted:
                variables[prefix + name] = value
    variables[SERVER_VARIABLE] = NO_SERVER  # If the program runs `conclave`, that must not use its default server.
    return variables


def _credential_variables(environment: Mapping[str, str], settings: Settings) -> set[str]:
    """Return the names of the variables that hold one of the caller's tokens, or codes for MFA."""
    tokens = {environment.get(f"{prefix}TOKEN", "").strip() for prefix in _PREFIXES}
    tokens.add(settings.token)
    tokens.discard("")
    names = {f"{prefix}MFA" for prefix in _PREFIXES}
    for name, value in environment.items():
        if any(_holds(name, value, token) for token in tokens):
            names.add(name)
    return names


def _holds(name: str, value: str, token: str) -> bool:
    if len(token) >= TOKEN_CHARACTERS_MIN:
        return token in value
    return token == value.strip() and "TOKEN" in name.upper()


def _login(settings: Settings) -> dict[str, str]:
    return {
        "TOKEN": settings.token,
        "ADDR": settings.address,
        "HEADERS": compact_json(dict(settings.headers)) if settings.headers else "",
        "NAMESPACE": settings.namespace.rstrip("/"),
        "CACERT": settings.ca_cert,
        "CACERT_BYTES": settings.ca_cert_text,
        "CAPATH": settings.ca_path,
        "CLIENT_CERT": settings.client_cert,
        "CLIENT_KEY": settings.client_key,
        "TLS_SERVER_NAME": settings.tls_server_name,
        "SKIP_VERIFY": "" if settings.is_tls_checked else "true",
    }
