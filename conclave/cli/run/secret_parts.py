"""Finds the secret parts within a secret's value, so that `masking.py` can hide them in a program's output.

Masking only the whole value is not enough: a program may parse a connection string, and then log just the password.

The search knows JSON, addresses, connection strings, lines of .env, INI and YAML files, XML, PEM and HTTP credentials, also
within each other and in base64. Unlike the parsers in `formats/`, it validates nothing. Where dialects differ in their quotes
or escapes, it takes every *reading*, that is, every text that a program could make of the value (`_readings`).

The search splits a text into *fields*, which are pairs of a name and a value, and then searches each value in the same way.
So `{"url": "postgres://app:s3cret@db/shop"}` has the field `url`, whose value has the secret part "s3cret".

A field is secret if its name or its value says so, or if neither looks harmless (`_is_secret`). A value without a name of its
own gets one of three stand-ins:

    _SECRET       its place proves it secret, as with the password in a URL
    _CONTAINER    it is a text that holds further fields, such as a block of YAML, and is there to be searched
    ""            the look of the value alone decides

Pure; each pattern takes linear time.
"""

import base64
import html
import json
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote, unquote_plus

PARTS_MAX: Final = 1000
"""The limit of the secret parts of one value, because all output is searched for each part."""
CHARACTERS_MAX: Final = 1 << 20
"""The limit of the total length of the fields in one value, at all depths."""

type _Fields = Iterator[tuple[str, str]]
_SECRET: Final = "secret"  # noqa: S105  (the name for a field that is secret by its place)
_CONTAINER: Final = "file"
"""The name for a text that is only to be searched. It works because "file" is a harmless name."""

# -- Patterns that judge a field. Those for names get the result of `_words`, such as "db root password". --

_SECRET_NAME: Final = re.compile(
    r"""
    pass | pwd | masterauth | secret | token | credential | private     # also within a word
    | keys?\b                                                           # at the end of a word
    | \b (?: pw | pin | psk | salt | sig | signature | auth ) \b        # only as a whole word
    """,
    re.VERBOSE,
)
_HARMLESS_NAME: Final = re.compile(
    r"""
    \b (?:
        (?:user|host|db|file)?name | user | uid | login | email
        | host | server | addr | address | port | domain | endpoint | url | uri | path | file | dir
        | database | db | catalog | schema | source | driver | bucket | region | zone | project
        | (?<!secret[ ]) (?<!session[ ]) (?<!token[ ]) id
        | type | kind | version | (?:ssl)?mode | method | mechanism | protocol | algorithm | charset | encoding
        | timezone | timeout | ttl | level | scope | suffix | env
    ) s? $
    """,
    re.VERBOSE,
)
"""Only the last word counts: "token type" is harmless."""
_PASSWORD_OF: Final = re.compile(
    r"""
    (?: (?:password|pwd) (?:[ ]\w+)? | pass | secret | token | key )
    [ ] (?: db | database | user | login | email | server | project ) $
    """,
    re.VERBOSE,
)
"""The exceptions to `_HARMLESS_NAME`: PASSWORD_DB ends in the harmless word "db", but names that database's password."""
_HARMLESS_VALUE: Final = re.compile(
    r"""
    [A-Z]? [a-z]{1,12}          # require
    | [A-Z]{1,8}                # GET
    | [\d.]{1,5} [a-z]{0,2}     # 30s
    """,
    re.VERBOSE,
)
_LIKE_PASSWORD: Final = re.compile(
    r"""
    (?:
        (?=.*[a-z]) (?=.*[A-Z]) (?=.*\d)    # It has small letters, capitals and digits,
        | (?=.*[!#$^&*])                    # or one of these signs.
    )
    [^\s/:;=,]{8,128}
    """,
    re.VERBOSE,
)
"""Such a value is secret even under a harmless name."""
_CONSTANTS: Final = frozenset({"true", "false", "null", "none"})
_RANDOM: Final = re.compile(r"(?=.*\d|.*[a-z][A-Z])[\w:-]{16,}")
"""A word that looks generated: it has at least 16 characters, with a digit or a capital after a small letter."""

# -- Patterns that find fields. `*+`, `++` and `(?>…)` never give back what they have matched, which keeps the time linear. --

_NAME: Final = r"""
    (?<![\w.-]) (?P<name> [\w.-]{1,128}+ )
    ["']? \]? [ \t]*+               # the end of 'key' or ['key']
    (?: =>? | :(?=[ \t"']) )        # =, =>, or a colon before a space or a quote
    [ \t]*+
"""
"""A name and its assignment sign, as in `key=`, `key: ` or `['key'] => `."""
_ANY_ASSIGNMENT: Final = (
    _NAME
    + r"""
    (?P<value>
        " (?> (?: [^"\\] | \\. | "" )* ) "      # key="a b"
        | ' (?> (?: [^'\\] | \\. | '' )* ) '    # key='a b'
        | \{ (?> (?: [^{}] | \}\} )* ) \}       # key={a;b}
        | (?!\{['"]) [^\s;&,]++                 # key=a, but not the start of a nested object
    )
    """
)
_LIBPQ: Final = _NAME + r"(?P<value> (?> (?: \\. | \S )+ ) )  # user=app password=a;b\ c"
_ODBC: Final = r"(?: ^ | ; ) [ \t]*+" + _NAME + r"(?P<value> [^;\r\n]++ )  # Server=db;Password=a b; also JDBC and .NET"
_FILE_LINE: Final = r"^ [ \t-]*+ (?:export[ ])?" + _NAME + r"(?P<value> [^\r\n]++ )  # export KEY=the rest of the line"
_URL_QUERY: Final = r"[?&#] (?P<name> [\w.-]++ ) = (?P<value> [^\s&#]++ )  # ?password=a"
_XML_TAG: Final = r"< (?P<name> [\w.:-]++ ) (?: \s [^<>]*+ )? >"
_XML_TEXT: Final = _XML_TAG + r"(?P<value> [^<]++ ) (?=</)  # <password>a</password>"
_XML_CDATA: Final = _XML_TAG + r"\s*+ <!\[CDATA\[ (?P<value> .*? ) (?: \]\]> | \Z )  # <password><![CDATA[a]]>"
_NETRC_OR_REDIS: Final = r"""
    (?: ^ | \s ) (?P<name> password | requirepass | masterauth ) [ ]++
    (?P<value> [^\s=] \S*+ )                                # requirepass a
"""
_LONG_OPTION: Final = r"""
    (?: ^ | \s ) -- (?P<name> [\w.-]++ ) [ ]++
    (?P<value> '[^']*+' | "[^"]*+" | (?!--) \S++ )          # --password 'a b'
"""
_PHP_DEFINE: Final = r"""
    \( [ ]? ['"] (?P<name> \w++ ) ['"] , [ ]?               # define('DB_PASSWORD', 'a')
    (?P<value> ' (?> (?: [^'\\] | \\. )* ) ' | " (?> (?: [^"\\] | \\. )* ) " )
"""
_ASSIGNMENTS: Final = tuple(
    re.compile(pattern, re.VERBOSE | re.MULTILINE | re.DOTALL)
    for pattern in (
        _ANY_ASSIGNMENT,
        _LIBPQ,
        _ODBC,
        _FILE_LINE,
        _URL_QUERY,
        _XML_TEXT,
        _XML_CDATA,
        _NETRC_OR_REDIS,
        _LONG_OPTION,
        _PHP_DEFINE,
    )
)
"""Each pattern has exactly two groups: the name, and the value as it is written."""

_PGPASS: Final = r"^ [^\s:]++ : (?: \d++ | \* ) : [^\s:]++ : [^\s:]++ : (.++)  # host:port:database:user:PASSWORD"
_ORACLE: Final = r"""
    ^ (?: jdbc:oracle: \w++ : )? [\w#$]++ /
    ( "[^"\n]++" | [^\s@]++ ) @     # user/PASSWORD@host
    (?!sha256:)                     # but no image, such as shop/web@sha256:…
"""
_PGBOUNCER: Final = r'^ "[^"\n]++" [ ]++ ( "[^\n]+" )  # "user" "PASSWORD"'
_SQL: Final = (
    r"(?i) \b (?: password | identified[ ]by ) [ ]++ ( ' (?> (?: [^'] | '' )* ) ' )  # IDENTIFIED BY 'PASSWORD'"
)
_AFTER_PREFIX: Final = r"""
    (?:
        ^ neo4j/                                # Neo4j: neo4j/PASSWORD
        | \s on[ ]>                             # Redis: user app on >PASSWORD
        | \s -p (?= [a-z]*+ [^a-z\s] )          # mysql: -pPASSWORD, but no option such as -port
        | \s (?: -u | --user ) [ ] [^\s:]++ :   # curl: -u user:PASSWORD
    )
    (\S++)
"""
_UNNAMED: Final = tuple(
    re.compile(pattern, re.VERBOSE | re.MULTILINE) for pattern in (_PGPASS, _ORACLE, _PGBOUNCER, _SQL, _AFTER_PREFIX)
)
"""Passwords by their place. Each pattern has exactly one group: the password as it is written."""

_PAIR: Final = re.compile(
    r"""
    ^ [\w.@$+-]++ :                     # user:
    (?! [\w:]*+ // | \d++ [/,:] )       # but no URL, and no host:port with more after it
    (?P<password> \S++ ) \r? $
    """,
    re.VERBOSE | re.MULTILINE,
)
_LIST: Final = re.compile(rf"(?: \A | {_NAME} ) \[ (?P<items> [^\[\],]*+ , [^\[\]]*+ ) \]", re.VERBOSE)
"""`name = [a, b]`, or such a list at the start of the text."""
_LIST_ITEM: Final = re.compile(r"""'[^']*+'|"[^"]*+"|[^\s,]++""")
_YAML_BLOCK: Final = re.compile(
    r"""
    ^ (?P<indentation> [ ]*+ ) (?P<name> [\w.-]++ ) :
    (?P<text_style> [ ] [|>] [+-]? )? \r? \n                        # "|" or ">" if the block is one text
    (?P<block> (?> (?: (?P=indentation) [ -] .*+ \n? )+ ) )         # lines that are indented further, or items
    """,
    re.VERBOSE | re.MULTILINE,
)
_YAML_ITEM: Final = re.compile(
    r"""
    ^ [ ]*+
    (?:
        -[ ] (?! [\w.-]++ : \s )    # "- VALUE", but not "- key: value"
        | [\w.-]++ : [ ]            # "key: VALUE"
    )
    (?P<value> .++ )
    """,
    re.VERBOSE | re.MULTILINE,
)
_PLAIN_LOGIN: Final = re.compile(
    r"""
    (?P<login>
        [^\s/:@]*+                                  # the user
        (?: : (?! [ ] | \d++\s ) [^\n/@]*+ )?       # perhaps a password; not "key: value", or a port before a space
    ) @
    """,
    re.VERBOSE,
)
_UNESCAPED_LOGIN: Final = re.compile(
    r"""
    (?P<login>
        [^\s/:@]*+ :                                # the user
        (?!
            \d* / [\w/.-]* (?: \? | @sha256: )      # not a port and a path, before a query or an image's digest
            | \d+ /@                                # not a port before a path that starts with "@"
            | //                                    # not the end of a scheme
        )
        \S*                                         # a password, which may have "@" and "/"
    ) @
    """,
    re.VERBOSE,
)
_LOGINS: Final = (_PLAIN_LOGIN, _UNESCAPED_LOGIN)
"""The `user:password` before the "@" of an address."""
_PEM: Final = re.compile(
    r"""
    -----BEGIN[ ] [A-Z0-9 ]++ -----
    (?P<body> (?> (?: [^-] | -(?!----) )+ ) )       # up to the five dashes of its END line
    """,
    re.VERBOSE,
)
_PEM_LINE_CHARACTERS: Final = 64


def secret_parts(text: str) -> tuple[set[str], bool]:
    """Return the secret parts of a text, as written and decoded, and whether the search ended within its limits."""
    parts: set[str] = set()
    waiting = deque([text])
    seen = {text}
    characters_left = CHARACTERS_MAX
    while waiting:
        for name, value in _fields(waiting.popleft()):
            characters_left -= len(value) + 1  # One more, so that the number of empty values is limited, too.
            if characters_left < 0 or len(parts) >= PARTS_MAX:
                return parts, False
            if _is_secret(name, value):
                parts.add(value)
            if value not in seen:
                seen.add(value)
                waiting.append(value)
    return parts, True


def _is_secret(name: str, value: str) -> bool:
    words = _words(name)
    if value.lower() in _CONSTANTS:
        return False
    if _HARMLESS_NAME.search(words) and not _PASSWORD_OF.search(words):
        return bool(_LIKE_PASSWORD.fullmatch(value))
    return bool(_SECRET_NAME.search(words)) or not _HARMLESS_VALUE.fullmatch(value)


def _words(name: str) -> str:
    """Return a name in the form that the patterns for names expect: "db.rootPassword2" becomes "db root password"."""
    return re.sub(r"[\W_\d]+|(?<=[a-z])(?=[A-Z])", " ", name[-128:]).strip().lower()


def _fields(text: str) -> _Fields:
    """Yield the names and values at the top level of a text."""
    stripped = text.lstrip("\ufeff \t\r\n")
    if stripped.startswith(("{", "[", '"')):
        with suppress(ValueError, RecursionError):  # If it is no JSON after all, the patterns below search it.
            # Numbers stay as they are written, and a tuple of pairs keeps each value of a repeated key.
            parsed = json.loads(stripped, parse_int=str, parse_float=str, object_pairs_hook=tuple, strict=False)
            yield from _members("", parsed)
            return
    yield from _of_addresses(text)
    for pattern in _ASSIGNMENTS:
        for name, written in pattern.findall(text):
            yield from ((name, each) for each in _readings(written))
    yield from _without_names(text)
    yield from _of_pem(text)
    if found := re.fullmatch(r"(?:Bearer|Basic|Token|ApiKey) (\S+)", text, re.IGNORECASE):
        yield _SECRET, found[1]
    with suppress(ValueError):  # The text may be base64, as for a whole file or a key in a kubeconfig.
        decoded = base64.b64decode(re.sub(r"[\r\n]", "", text), validate=True).decode()
        yield _CONTAINER, decoded
        if found := re.fullmatch(r"[\w.@$+-]+:(.+)\n?", decoded):  # HTTP's Basic, and "auth" in Docker's configuration
            yield _SECRET, found[1]


def _of_pem(text: str) -> _Fields:
    """Yield the lines of each PEM block. Its line ends may have become spaces or escapes, or be missing."""
    for body in _PEM.findall(text):
        for line in re.sub(r"\\+[rn]", " ", body).split():
            for at in range(0, len(line), _PEM_LINE_CHARACTERS):
                yield _SECRET, line[at : at + _PEM_LINE_CHARACTERS]


def _without_names(text: str) -> _Fields:
    """Yield the passwords that are recognised by their place instead of a name, and the items of lists."""
    for pattern in _UNNAMED:
        for written in pattern.findall(text):
            yield from ((_SECRET, each) for each in _readings(written))
    # `_PAIR` matches a whole line `user:password`. The second copy of the text finds such pairs between commas, too.
    lines = text + "\n" + text.replace(",", "\n")
    yield from (("", password) for password in _PAIR.findall(lines))
    if "," in text and re.fullmatch(r"[\w:, -]++\n?", text):  # several keys, as during a rotation
        yield from ((_SECRET, each) for each in text.replace(",", " ").split() if _RANDOM.fullmatch(each))
    for name, items in _LIST.findall(text):
        for written in _LIST_ITEM.findall(items):
            yield from ((name, each) for each in _readings(written))
    for _, name, text_style, block in _YAML_BLOCK.findall(text):
        yield _CONTAINER, block
        if text_style and _SECRET_NAME.search(_words(name)):
            yield name, block.strip()
        if _has_secrets(name):
            for written in _YAML_ITEM.findall(block):
                yield from ((_SECRET, each) for each in _readings(written))


def _has_secrets(name: str) -> bool:
    """Tell whether a name, such as "api_keys", is that of a collection in which every member is secret."""
    return _words(name).endswith(("passwords", "secrets", "tokens", "keys"))


def _members(name: str, value: Any) -> _Fields:
    """Yield the strings of parsed JSON, each named by the keys that lead to it. An object arrives as a tuple of pairs.

    All members of an object like "passwords" are secret. Those of "credentials" are judged by name, as one may be "user".
    """
    if isinstance(value, str):
        yield name, value
    elif isinstance(value, list):
        for each in value:
            yield from _members(name, each)
    elif isinstance(value, tuple):
        are_secret = _has_secrets(name)
        for key, each in value:
            yield from _members(_SECRET if are_secret else f"{name[-64:]} {key}", each)


def _of_addresses(text: str) -> _Fields:
    """Yield the passwords and tokens in URLs. The text's start counts as a URL too: Go's MySQL driver has no scheme."""
    for position, rest in enumerate(text.split("://")):
        follows_scheme = position > 0
        for pattern in _LOGINS:
            login = pattern.match(rest)
            if not login:
                continue
            user, _, password = login["login"].partition(":")
            yield from ((_SECRET, each) for each in _readings(password))
            if follows_scheme and (not password or _RANDOM.fullmatch(user)):  # a token in place of the user
                yield from (("", each) for each in _readings(user))
        if follows_scheme:  # A webhook has its token in the path.
            host_and_path = re.split(r"[\s?#]", rest, maxsplit=1)[0]
            segments = host_and_path.split("/")[1:]
            yield from ((_SECRET, each) for each in segments if _RANDOM.fullmatch(each))


def _readings(written: str) -> set[str]:
    """Return what a value may mean: without its quotes, escapes or comment."""
    text = re.sub(r"^[&!][\w!-]++ +(?=\S)", "", written.strip())  # YAML's anchors and tags
    is_quoted = text[:1] + text[-1:] in ('""', "''", "{}")
    if is_quoted:
        content = text[1:-1]
        closing = text[-1]
        texts = {content, content.replace(closing * 2, closing)}  # Some dialects escape a quote by doubling it.
    else:
        without_comment = re.split(r"\s[#;]", text, maxsplit=1)[0].rstrip()
        texts = {written.strip(), text, without_comment}
    with suppress(ValueError):
        if text.startswith('"'):
            texts.add(json.loads(text, strict=False))
    with suppress(ValueError):  # a character reference with too many digits
        texts |= {html.unescape(each) for each in texts}
    forms = set()
    for each in texts:
        without_backslashes = re.sub(r"\\(.)", r"\1", each)
        for form in (each, unquote(each), unquote_plus(each), without_backslashes):
            if form:
                forms.add(form)
    return forms
