"""Removes credentials from messages. Every request error, log line and error of the agent passes through here.

    https://reader:secret@host/keys?sig=secret      https://host/keys?sig=***
    app:secret@tcp(host:3306)/db                    ***@tcp(host:3306)/db
    host=db password='a secret'                     host=db password=***
    {"password": "secret"}                          {"password": "***"}
    CREATE ROLE app PASSWORD 'secret'               CREATE ROLE app PASSWORD '***'
    Bearer 0123456789abcdef                         Bearer ***

Messages often quote external systems and libraries, so credentials are recognised by their form. In doubt, too much is
removed. A bare password has no form: callers still must not put one into a message. Pure, and linear in the length of
the text.

A *login* is the user and the password in an address, before its `@`.

Sources: RFC 3986, section 3.2.1; the connection strings of libpq and of Go's MySQL driver; RFC 6750.
"""

import re
from typing import Final

HIDDEN: Final = "***"
CHARACTERS_MAX: Final = 16_384
"""A longer message loses its middle, which limits the work. Only a quotation of a client's text is that long."""
# Stands for the password in a configured address. It is no secret, so messages keep it.
_PLACEHOLDER: Final = "{{password}}"
_HARMLESS_PARAMETERS: Final = frozenset({"list", "sslmode", "standbyok", "tls", "version"})
_HARMLESS_VALUES: Final = frozenset({"true", "false", "…", _PLACEHOLDER})

# In these patterns, the group `lead` is the text in front of a secret, which stays in the message.
_WORD: Final = re.compile(r"\S*")
_USER_AND_PASSWORD: Final = re.compile(
    r"""
    [^\s/\[:]* :                    # a user or a host, and a colon
    (?! \d+ (?![^\W_])              # no port follows: digits without a letter after them,
      | port\b | PORT\b | \{\{      # or a placeholder
    )
    (?= [^\s'"] )                   # the first character of the password
    """,
    re.VERBOSE,
)
"""The start of an address such as `app:secret`, but not `db:5432`."""
# A login whose password has spaces, up to the `@` before the host.
_REST_OF_LOGIN: Final = re.compile(r"[^\n@]{0,256}\S*@")
_DSN_HOST: Final = re.compile(
    r"""
    @ (?= (?: tcp[46]? | unix )? \(     # app:secret@tcp(db)
        | /                             # app:secret@/shop
        | [\w.-]{1,255} : \d            # app:secret@db:3306
    )
    """,
    re.VERBOSE,
)
"""The `@` of a connection string without a scheme (a DSN)."""
_DSN_USER: Final = re.compile(
    r"""
    (?<! [^\s"'=] )     # at the start of a word, or after a quote or an equals sign
    [^\s"'=:]* :        # the user
    \S                  # the first character of the password
    """,
    re.VERBOSE,
)
_PARAMETER: Final = re.compile(
    r"""
    (?P<lead> [?&] (?P<name> [\w.%\[\]-]{1,64} ) = )    # ?sig=
    (?P<value> [^\s&]+ )
    """,
    re.VERBOSE,
)
_FIELD_NAME: Final = r"(?:pass(?:word|wd|phrase)?|pwd|secret(?:_id)?|token|(?:api|access|account|secret)[_-]?key)"
_KEYWORD: Final = re.compile(
    rf"""
    (?P<lead> {_FIELD_NAME} (?: = | [ ]=[ ]? ) )    # password=
    (?P<value>
          ' (?: [^'\\] | \\. )* '?                  # The closing quote may be missing.
        | " (?: [^"\\] | \\. )* "?
        | (?: \\. | \S )+
    )
    """,
    re.VERBOSE | re.IGNORECASE,
)
_MEMBER: Final = re.compile(
    rf"""
    (?P<lead> {_FIELD_NAME} (?P<quote> ['"] ) : [ ]? (?P=quote) )   # password": "
    (?: (?! (?P=quote) ) [^\\] | \\. )+                             # the value, up to the closing quote
    """,
    re.VERBOSE | re.IGNORECASE,
)
"""A secret field of an object, as JSON and Python write it: `"password": "value"`."""
_SQL_PASSWORD: Final = re.compile(
    r"""
    (?P<lead> (?: PASSWORD | IDENTIFIED[ ]BY ) [ ]' )
    (?! \{\{ )                      # not a placeholder
    (?: [^'\\] | '' | \\. )+        # the value, up to the closing quote
    """,
    re.VERBOSE,
)
_HEADER_VALUE: Final = re.compile(r"(?P<lead>header value:? )b?['\"].*")
"""The message with which HTTP libraries reject a header; it quotes the value."""
_TOKEN: Final = re.compile(
    r"""
      (?P<lead> Bearer[ ] | (?<=:[ ]) bearer[ ] | Basic[ ] )
      (?! [A-Z]? [a-z]+ \b (?![-.+/=~]) )       # not an ordinary word, as in "Basic authentication"
      [\w.+/=~-]{8,}
    | hv[sbr] \. [\w-]{20,}                     # a token of Vault
    | (?<![\w./-]) s \. [A-Za-z0-9]{24} \b      # an older token of Vault
    | eyJ [\w.-]{40,}                           # a JWT
    """,
    re.VERBOSE,
)
_PUNCTUATION: Final = ":,;.'\")"


def redacted(text: str) -> str:
    """Return a message without the credentials in its addresses, connection strings and headers."""
    if len(text) > CHARACTERS_MAX:
        text = _shortened(text)
    if "://" in text:
        first, *addresses = text.split("://")
        text = "://".join([first, *map(_without_login, addresses)])
    if "@" in text:
        text = _without_dsn_logins(text)
    if "=" in text:
        text = _PARAMETER.sub(_without_parameter_value, text)
        text = _KEYWORD.sub(_without_keyword_value, text)
    if "'" in text or '"' in text:
        text = _MEMBER.sub(_without_member_value, text)
        text = _SQL_PASSWORD.sub(rf"\g<lead>{HIDDEN}", text)
    if "header value" in text:
        text = _HEADER_VALUE.sub(rf"\g<lead>{HIDDEN}", text)
    return _TOKEN.sub(lambda found: (found["lead"] or "") + HIDDEN, text)


def shown_address(address: str) -> str:
    """Return an address for a message, without login and query.

    Unlike `redacted`, this gets the address alone. So all before its last `@` counts as the login, whatever the characters.
    """
    scheme, separator, rest = address.partition("://")
    if not separator:
        scheme = ""
        rest = address
    login, _, place = rest.rpartition("@")
    if "?" in login and "=" in login.partition("?")[2]:  # the `@` may be in the query, and the rest be part of a secret
        place = ""
    return scheme + separator + _remainder(login) + re.split("[?#]", place, maxsplit=1)[0]


def _remainder(login: str) -> str:
    """Return the text that replaces a login: normally none.

    A login with a slash may really have been a host and a path. It leaves a mark, so that the rest does not look like the
    whole address.
    """
    return f"{HIDDEN}@" if "/" in login else ""


def _shortened(text: str) -> str:
    """Cut between words where there are any, because part of an address may not be recognised."""
    start = text[: CHARACTERS_MAX // 2]
    end = text[-CHARACTERS_MAX // 4 :]
    return f"{start.rpartition(' ')[0] or start} … {end.partition(' ')[2]}"


def _without_login(text: str) -> str:
    """Hide the login at the start of a string that follows `://`. A password may contain `/`, `@` and spaces."""
    word = _WORD.match(text)
    assert word is not None
    login = word[0].rpartition("@")[0]
    if login == HIDDEN or login.endswith(_PLACEHOLDER):
        return text
    authority = login.partition("/")[0]
    has_colon_outside_ipv6 = ":" in authority and not authority.startswith("[")
    # After a slash, the `@` may belong to a path, unless the text before the slash looks like a login.
    looks_like_login = authority == login or "@" in authority or has_colon_outside_ipv6
    if login and looks_like_login:
        return _remainder(login) + text[len(login) + len("@") :]
    if not _USER_AND_PASSWORD.match(text):
        return text
    # The password has spaces, so the `@` is in a later word; or the address was cut off before its `@`.
    beginning = text[:512]
    up_to_host = _REST_OF_LOGIN.match(beginning) if "@" in beginning else None
    if up_to_host:
        return HIDDEN + text[up_to_host.end() - len("@") :]
    return HIDDEN + text[word.end() :]


def _without_dsn_logins(text: str) -> str:
    """Hide `user:password` before a host, where there is no scheme."""
    # Each piece ends before the `@` of a DSN, so it may end with a login: "cannot open app:secret".
    *pieces, last = _DSN_HOST.split(text)
    for index, piece in enumerate(pieces):
        if piece.endswith((HIDDEN, _PLACEHOLDER)):
            continue
        user = _DSN_USER.search(piece, piece.rfind(" ") + 1)  # in the last word
        if user is None:  # The password may have spaces, so take the last `user:` near the end.
            candidates = list(_DSN_USER.finditer(piece, max(0, len(piece) - 64)))
            user = candidates[-1] if candidates else None
        if user is None:
            continue
        is_scheme = piece.startswith("//", user.end() - 1)  # as in `https://`; `_without_login` handles those addresses
        if not is_scheme:
            pieces[index] = piece[: user.start()] + HIDDEN
    return "@".join([*pieces, last])


def _without_parameter_value(found: re.Match[str]) -> str:
    value = found["value"].rstrip(_PUNCTUATION)
    if found["name"] in _HARMLESS_PARAMETERS or value in _HARMLESS_VALUES:
        return found.group()
    punctuation = found["value"][len(value) :]
    return found["lead"] + HIDDEN + punctuation


def _without_keyword_value(found: re.Match[str]) -> str:
    value = found["value"]
    is_harmless = value.startswith(HIDDEN) or value.rstrip(_PUNCTUATION + "`") in _HARMLESS_VALUES
    return found.group() if is_harmless else found["lead"] + HIDDEN


def _without_member_value(found: re.Match[str]) -> str:
    value = found.group().removeprefix(found["lead"])
    return found.group() if value in _HARMLESS_VALUES else found["lead"] + HIDDEN
