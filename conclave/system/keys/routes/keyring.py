"""sys/key-status, rotate, rotate/keyring: the encryption keys of the barrier.

The *barrier* encrypts all records with the keys of the *keyring*. Each key has a number, its *term*, and the newest key is
the *active* one. A rotation adds a key (`core/seal/rotation.py`).

JSON recorded from a real server; source: Vault's API pages "sys/key-status", "sys/rotate" and "sys/rotate/config".
"""

from dataclasses import dataclass
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct

from conclave.core.context.request_context import RequestContext
from conclave.core.core_node import CoreNode
from conclave.core.seal import rotation
from conclave.formats.duration_fields import Seconds
from conclave.formats.timestamps import rfc3339
from conclave.sdk.engine import Response, Works, operation
from conclave.sdk.errors import InvalidRequest
from conclave.sdk.fields.marks import keeps_omitted
from conclave.sdk.hints import hints
from conclave.system.keys.batch import EXPIRY_FIELD, old_keys_expiry
lazy from conclave.system.keys.inventory import NAMESPACES_MAX, install_times, namespace_install_times

RevokesBatchTokens = Annotated[
    bool,
    Meta(description="Revoke all batch tokens, because anybody with the old keys could forge them."),
]


class NewKey(Struct):
    """The options of a rotation."""

    revoke_batch_tokens: RevokesBatchTokens = False


@keeps_omitted
class Rotation(Struct):
    """The settings of automatic rotation."""

    enabled: Annotated[bool | None, Meta(description="Whether to rotate automatically; `true` by default.")] = None
    interval: Annotated[Seconds | None, Meta(description="Maximum age of a key, at least `24h`; 0: unlimited.")] = None
    max_operations: Annotated[
        int | None, Meta(description="Maximum number of records encrypted with one key; `3865470566` by default.")
    ] = None


@dataclass
class KeyringOperations:
    """The keyring's part of `sys/`."""

    node: CoreNode

    # This changes nothing. `writes` only makes it run on the leader, which keeps the count of encryptions.
    @operation("key-status", read=True, writes=True, works=Works.ON_SECONDARY)
    @hints(title="Encryption key status", is_viewable=True)
    async def key_status(self, ctx: RequestContext) -> Response:
        """Show the newest and oldest encryption key's number (term), the encryption count, and each key's install time."""
        keys = self.node.serving_keys()
        barrier = keys.barrier
        view = self.node.reading()
        active = barrier.keyring.active
        data: dict[str, Any] = {
            "term": active,
            "oldest_term": barrier.keyring.oldest_term,
            "install_time": rfc3339(ctx.to_wall(barrier.keyring.terms[active].install_time_ns)),
            "encryptions": barrier.encryption_count,
            EXPIRY_FIELD: old_keys_expiry(self.node, view),
            "install_times": install_times(view, keys),
        }
        data["namespace_install_times"], has_all = await namespace_install_times(view)
        warnings = [] if has_all else [f"only {NAMESPACES_MAX} namespaces were searched for keys of their own"]
        return Response(data, warnings=warnings, is_doubled=True)  # The fields are repeated at the top level.

    # The empty `destroys` says that nothing is lost, so people need not confirm a rotation.
    @operation("rotate", update=NewKey, sudo=True)
    @operation("rotate/keyring", update=NewKey, sudo=True)
    @hints(title="Rotate the encryption key", destroys="")
    def rotate(self, ctx: RequestContext, body: NewKey) -> Response:
        """Rotate the encryption key; existing data keeps its old key."""
        rotation.rotate(ctx.view, self.node.serving_keys(), ends_batch_tokens=body.revoke_batch_tokens)
        return Response()

    @operation("rotate/config", read=True)
    @operation("rotate/keyring/config", read=True)
    @hints(title="Encryption key rotation")
    def read_rotation_config(self, ctx: RequestContext) -> Response:
        """Show the configuration of automatic key rotation."""
        config = rotation.read_config(ctx.view)
        return Response(
            {
                "enabled": config.enabled,
                "interval": config.interval_seconds,
                "max_operations": config.max_operations,
            }
        )

    @operation("rotate/config", update=Rotation)
    @operation("rotate/keyring/config", update=Rotation)
    def write_rotation_config(self, ctx: RequestContext, body: Rotation) -> Response:
        """Change the automatic rotation of the encryption key."""
        given = {
            "enabled": body.enabled,
            "interval_seconds": body.interval,
            "max_operations": body.max_operations,
        }
        if body.max_operations is not None:
            _check_operations(body.max_operations)
        if body.interval and body.interval < rotation.INTERVAL_SECONDS_MIN:
            raise InvalidRequest("interval must be at least 24 hours, or 0")
        set_fields = {name: value for name, value in given.items() if value is not None}
        rotation.write_config(ctx.view, msgspec.structs.replace(rotation.read_config(ctx.view), **set_fields))
        return Response()


def _check_operations(count: int) -> None:
    if not rotation.OPERATIONS_MIN <= count <= rotation.OPERATIONS_MAX:
        raise InvalidRequest(f"max_operations must be between {rotation.OPERATIONS_MIN} and {rotation.OPERATIONS_MAX}")
