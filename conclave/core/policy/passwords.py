"""Password policies: the length and characters of generated passwords.

    length = 20
    rule "charset" { charset = "abcdefghijklmnopqrstuvwxyz" min-chars = 1 }
    rule "charset" { charset = "0123456789"                 min-chars = 2 }

A password first gets the required characters of each rule, then others from all character sets, and is shuffled. So
generating always takes limited time. Pure; randomness is an argument. Source: Vault's page "Password policies"; messages
recorded from a real server.
"""

from collections.abc import Callable
from functools import cached_property, lru_cache
from math import factorial, prod
from string import ascii_lowercase, ascii_uppercase, digits
from typing import Final

from msgspec import Struct

from conclave.formats import hcl
from conclave.sdk.engine import Storage
from conclave.sdk.errors import InvalidRequest

LENGTH_MIN: Final = 4
LENGTH_MAX: Final = 512
"""The work grows with the square of the length, and kv may generate 32 passwords without yielding the event loop."""
CHARSET_CHARACTERS_MAX: Final = 10_000
"""Limit of the characters in all rules of one policy."""
_SPARE_BYTES: Final = 8
"""`_below` draws about this many bytes more than its bound needs, so that it almost never has to draw again."""


DIRECTORY: Final = "password-policy"
"""The directory of the policies in the storage of `sys/`."""


class StoredPasswordPolicy(Struct, frozen=True, array_like=True):
    """A stored policy document. New fields go last, with defaults."""

    text: str
    entropy_source: str = ""
    parsed: PasswordPolicy | None = None  # only of a long text, which must not be parsed on the event loop

    @property
    def policy(self) -> PasswordPolicy:
        """The parsed document."""
        return self.parsed or parse_password_policy(self.text)


class CharsetRule(Struct, frozen=True):
    """A character set, of which a minimum number is required."""

    charset: str  # sorted, without duplicates
    count_min: int = 0


class PasswordPolicy(Struct, frozen=True, dict=True):
    """The requirements for a password."""

    length: int
    rules: tuple[CharsetRule, ...]

    @cached_property
    def charsets(self) -> list[str]:
        """For each character of a password, before the shuffle, the set from which it is chosen."""
        everything = "".join(sorted({character for rule in self.rules for character in rule.charset}))
        required = [rule.charset for rule in self.rules for _ in range(rule.count_min)]
        return required + [everything] * (self.length - len(required))

    @cached_property
    def choice_count(self) -> int:
        """The number of ways to choose the characters and their order."""
        return prod(map(len, self.charsets)) * factorial(self.length)

    @property
    def bits(self) -> int:
        """A measure of its strength: the random bits in the choice of the characters."""
        return prod(map(len, self.charsets)).bit_length() - 1


DEFAULT_POLICY: Final = PasswordPolicy(
    20, tuple(CharsetRule(charset, 1) for charset in (ascii_lowercase, ascii_uppercase, digits, "-"))
)
"""The default policy for engines, the same as Vault's."""


def stored_policy(storage: Storage, name: str) -> StoredPasswordPolicy | None:
    """Return a policy from the storage of `sys/`; None if it does not exist."""
    return None if name.endswith("/") else storage.get(f"{DIRECTORY}/{name}", StoredPasswordPolicy)


@lru_cache(maxsize=32)
def parse_password_policy(text: str) -> PasswordPolicy:
    """Parse a password policy in HCL or JSON. The result is cached, because each password needs it.

    Raises:
        InvalidRequest: it is invalid; the message is Vault's.
    """
    try:
        body = hcl.parse(text).body
        policy = PasswordPolicy(
            _whole_number(body, "length"), tuple(_parse_rule(block) for block in body.blocks("rule"))
        )
    except hcl.HclError as error:
        raise InvalidRequest(_one_error(f"invalid password policy: unable to decode: {error}")) from None
    _check(policy)
    return policy


def unknown_keys(text: str) -> list[str]:
    """Return the keys of a valid policy that have no effect."""
    body = hcl.parse(text).body
    in_rules = {item.key for block in body.blocks("rule") for item in block.value.items}
    return sorted(({item.key for item in body.items} - {"length", "rule"}) | (in_rules - {"charset", "min-chars"}))


def generate_password(policy: PasswordPolicy, random: Callable[[int], bytes]) -> str:
    """Generate a password that follows a policy.

    Args:
        policy: from `parse_password_policy`.
        random: returns this many random bytes.
    """
    # One random number holds all choices, because each call of `random` is a system call. Each round divides one choice off
    # that number: a character of its set, and a place among the characters so far. With a set of 10 and two characters so
    # far, there are 10 * 3 choices, and choice 27 inserts the character with index 7 at place 2.
    choices = _below(policy.choice_count, random)
    characters: list[str] = []
    for charset in policy.charsets:
        place_count = len(characters) + 1
        choices, choice = divmod(choices, len(charset) * place_count)
        place, chosen = divmod(choice, len(charset))
        characters.insert(place, charset[chosen])  # inserting at random places gives a uniform shuffle
    return "".join(characters)


def _below(bound: int, random: Callable[[int], bytes]) -> int:
    """Return a random integer from 0 to `bound` - 1, uniformly distributed."""
    length = bound.bit_length() // 8 + _SPARE_BYTES
    limit = (1 << 8 * length) // bound * bound  # the range of `length` bytes, rounded down to a multiple of `bound`
    while True:
        number = int.from_bytes(random(length), "big")
        if number < limit:  # larger values would make small results more likely
            return number % bound


def _parse_rule(block: hcl.Item) -> CharsetRule:
    kind = block.labels[0]
    if kind != "charset":
        problem = f"unable to parse rules: unable to parse rule {kind}: unrecognized rule type {kind}"
        raise InvalidRequest(_one_error(f"invalid password policy: {problem}"))
    charset = block.value.get("charset")
    if charset is not None and not isinstance(charset.value, str):
        raise hcl.HclError("charset must be a string", charset.line)
    characters = "" if charset is None else charset.value
    if not characters.isprintable():
        raise hcl.HclError("a charset can contain only printable characters", block.line)
    return CharsetRule("".join(sorted(set(characters))), max(0, _whole_number(block.value, "min-chars")))


def _whole_number(body: hcl.Object, key: str) -> int:
    item = body.get(key)
    if item is None:
        return 0
    if isinstance(item.value, bool) or not isinstance(item.value, int):
        raise hcl.HclError(f"{key} must be a whole number", item.line)
    return item.value


def _check(policy: PasswordPolicy) -> None:
    if policy.length <= 0:
        _reject("length must be > 0")
    if not any(rule.charset for rule in policy.rules):
        _reject("no charset specified")
    if any(rule.count_min and not rule.charset for rule in policy.rules):
        _reject("a rule requires characters, but has none")
    if sum(len(rule.charset) for rule in policy.rules) > CHARSET_CHARACTERS_MAX:
        _reject(f"the rules have more than {CHARSET_CHARACTERS_MAX} characters")
    needed = sum(rule.count_min for rule in policy.rules)
    if needed > policy.length:
        _reject(f"specified rules require at least {needed} characters but {policy.length} is specified")
    if not LENGTH_MIN <= policy.length <= LENGTH_MAX:
        raise InvalidRequest(_one_error(f"passwords must be between {LENGTH_MIN} and {LENGTH_MAX} characters"))


def _reject(problem: str) -> None:
    raise InvalidRequest(_one_error(f"invalid password policy: {_one_error(problem)}"))


def _one_error(text: str) -> str:
    # Vault's format for a list of errors. Its messages nest such lists, so `_reject` applies this twice.
    return f"1 error occurred:\n\t* {text}\n\n"
