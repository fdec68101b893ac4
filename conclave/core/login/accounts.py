"""The entities of an account that has several names, such as a short name and an e-mail address.

An *alias* ties a name at an auth mount to an entity. Each name of an account may have an alias, and so may each *spelling*:
a name that differs only in case. These aliases may belong to different entities, but a user must not escape a restriction
by logging in under another name. So a login gets one of the entities, and must pass the checks of all: none may be
disabled, and a second factor that any of them needs is demanded (`mfa.py`).

A policy may grant and restrict at once, so a login never gets the policies of another name or spelling. If one of those
policies has a restriction that the login would lack, the login is rejected.
"""

import re
from collections.abc import Collection, Iterable
from typing import Final

from msgspec import structs

from conclave.core.grants.held import load_named
from conclave.core.identity.alias_names import CASE_ADVICE, case_choice, is_undecided
from conclave.core.identity.entities import Identities
from conclave.core.policy.acl import Acl
from conclave.core.policy.store import PolicyStore
from conclave.core.state.view import StateView
from conclave.sdk.engine import Login
from conclave.sdk.engine.responses import SubjectLogin
from conclave.sdk.errors import PermissionDenied

RESTRICTED_ENTITY: Final = (
    "permission denied: another name or spelling of this user has an entity whose policies have restrictions; "
    "an administrator must give them to this name's entity, merge the entities, or create an alias for a new spelling; "
    f"{CASE_ADVICE}"
)
RESTRICTED_GROUP: Final = (
    "permission denied: under another name or spelling, this user is in a group whose policies have restrictions; "
    f"an administrator must create a group alias for this spelling, or add this name to the group; {CASE_ADVICE}"
)
RESTRICTED_NAME: Final = (
    "permission denied: another name of this user has policies with restrictions at the auth method; "
    "log in with that name, or ask an administrator to give them to this name, too"
)
_ADDRESS: Final = re.compile(r"[^\s@:/|]+@[^\s@:/|]+")
"""An e-mail address, but not an id that ends with one, such as an ARN."""


# An auth method reports an account's names in its `Login`. `account_names` are proven to be the account's, and start with the
# typed one. `possible_names` may be another account's, so they can restrict the login, but never give it an entity.
def with_known_alias(view: StateView, mount_accessor: str, login: Login) -> Login:
    """Return the login under the spelling of its alias, or the first of its `account_names` that has one."""
    if not login.account_names:
        name = known_spelling(view, mount_accessor, login.alias_name, is_id=isinstance(login, SubjectLogin))
        return login if name == login.alias_name else structs.replace(login, alias_name=name)
    identities = Identities.of(view)
    known = (name for name in login.account_names if identities.alias_named(mount_accessor, name) is not None)
    return structs.replace(login, alias_name=next(known, login.alias_name))


def known_spelling(view: StateView, mount_accessor: str, name: str, *, is_id: bool) -> str:
    """Return the spelling under which a user's alias is found.

    The mount's option decides whether case is ignored (`core/identity/alias_names.py`). If nobody has decided that, only an
    e-mail address ignores case. `is_id` tells that the name is an id, which counts as no address even if it looks like one.
    """
    mount = view.router.auth_mounts.get(mount_accessor)
    if case_choice(mount) == "true":  # The mount ignores case.
        return Identities.of(view).main_spelling(mount_accessor, name)
    if is_id or mount is None or not _ADDRESS.fullmatch(name) or not is_undecided(view, mount):
        return name
    identities = Identities.of(view)
    folded = name.encode().lower()  # Bytes fold only ASCII.
    spellings = identities.names.spellings(mount_accessor, name)
    aliases = [each for each in spellings if each.name.encode().lower() == folded]
    if not aliases or any(each.name == name for each in aliases):
        return name
    # An empty entity has only what logins give it, and must not hide the one with the user's policies. False sorts first, so
    # this is the first alias whose entity is not empty, or else the first of all.
    return min(aliases, key=identities.is_empty).name


def entities_of(view: StateView, mount_accessor: str, login: Login) -> Iterable[str]:
    """Return the ids of the entities behind a login's `account_names` and `possible_names`, each once."""
    identities = Identities.of(view)
    aliases = (identities.alias_named(mount_accessor, name) for name in (*login.account_names, *login.possible_names))
    return dict.fromkeys(alias.entity_id for alias in aliases if alias is not None)


def check_enabled(view: StateView, mount_accessor: str, login: Login) -> None:
    """Raise `PermissionDenied` if the entity of another name of the account is disabled."""
    if not (login.account_names or login.possible_names):
        return
    entities = map(Identities.of(view).entity, entities_of(view, mount_accessor, login))
    if any(each is not None and each.is_disabled for each in entities):
        raise PermissionDenied("permission denied")


def check_kept(view: StateView, others: Collection[str], kept: Collection[str], message: str) -> None:
    """Reject a login that would lack a restriction: a `deny`, an approval, a condition, or a narrower, weaker rule.

    Args:
        others: the policies of its other names.
        kept: those of its token and its entity.

    Raises:
        PermissionDenied: with this message.
    """
    store = PolicyStore.of(view, with_expired=True)
    # A policy is *lost* if another name has it, and this login does not. The names can also be those of grants.
    lost_names = sorted(set(others).difference(kept))
    for name in lost_names:
        policy = load_named(view, name)
        if policy is not None and policy.grant and policy.control_groups:  # a grant that needs an approval
            raise PermissionDenied(message)
    lost_policies = store.load_all(lost_names)
    if not lost_policies:
        return
    kept_policies = store.load_all(kept)
    # `str` leaves the templates in a rule's path as they are, so they are compared as text.
    kept_acl = Acl.compile(kept_policies, fill=str)
    complete_acl = Acl.compile([*kept_policies, *lost_policies], fill=str)
    for lost in lost_policies:
        for rule in lost.rules:
            # A rule is not plain if it limits parameters or wrapping, or needs an approval. A rule with an `expiration` of 0
            # grants nothing, but keeps restricting.
            is_restriction = "deny" in rule.capabilities or not rule.is_plain or rule.has_zero_expiration
            # A rule also restricts if it overrides a wider one that allows more. With a kept `update` on `secret/*` and a
            # lost `read` on `secret/pay`, the login could update `secret/pay` only because it lacks the second rule.
            if is_restriction or _allows_more(kept_acl, complete_acl, rule.path):
                raise PermissionDenied(message)


def _allows_more(acl: Acl, other: Acl, path: str) -> bool:
    """Tell whether an ACL has a capability at a path that the other one lacks."""
    granted = set(acl.capabilities(path))
    granted.discard("deny")  # It stands for no capability.
    if not granted:
        return False
    return not granted.issubset(other.capabilities(path))
