"""Why each change of a stored or sent type since the last release is safe while versions are mixed.

A new field needs no entry if the request's field of the same name has `needs` or `ignored_until`.
A release empties the table.
"""

from typing import Final

from conclave.cluster.features import Feature
from tests.repo.stored_types.rules import Change, Gated, Harmless, Renamed

_LOGIN_GUARD: Final = Harmless(
    "It is stored only in a login that waits for its second factor. An older leader finishes that login with the checks "
    "that it applies to a new one, so a gate would protect nothing."
)

_OWNERSHIP: Final = Harmless(
    "An older leader drops it, and decides by the numbers of claims, which are still stored. Newer nodes then do the same."
)
_BEHIND: Final = Harmless("An older leader does not notice that a primary's state has gone back, with or without it.")
_SWITCHOVER: Final = Harmless("Without it, a promotion counts as unplanned, and ends the open approvals.")
_STEPS: Final = Harmless("An older member ends lifetimes by the cluster's time alone, with or without it.")
_REASON: Final = Harmless("An older leader drops it, but no policy can require a reason until all are upgraded.")

CHANGES: Final[dict[str, Change]] = {
    "core.prepared.messages:RecordPair": Renamed("core.request.deferred_audit:RecordPair"),
    "engines.pki.store.catalog:Key.external_ref": Gated(Feature.EXTERNAL_KEYS, "engines.pki.store.catalog"),
    "engines.pki.store.catalog:Key.public_der": Gated(Feature.EXTERNAL_KEYS, "engines.pki.store.catalog"),
    "engines.kv.records:Upkeep.rotated_ns": Gated(Feature.GENERATED_VALUES, "engines.kv.settings"),
    "engines.kv.records:Upkeep.bits_min": Gated(Feature.GENERATED_VALUES, "engines.kv.settings"),
    "engines.pki.tidy_runs:Run.skipped": Harmless("It is set only for external keys, which need upgraded members."),
    "engines.transit.keyset:KeyVersion.external_ref": Gated(Feature.EXTERNAL_KEYS, "engines.transit.external"),
    "core.state.clock:_Offset.steps": _STEPS,
    "core.state.clock:_Offset.unconfirmed_ns": _STEPS,
    "core.state.clock:_Offset.unaccepted_ns": _STEPS,
    "engines.ssh.passwords:Password.issued_ns": _STEPS,
    "core.state.clock:_Offset.knows_steps": _STEPS,
    "core.state.clock:_Offset.received_ns": _STEPS,
    "core.state.clock:_Offset.if_paused": _STEPS,
    "sdk.messages:Lease.steps_ns": Harmless("Only the leader reads it, before it sends the response."),
    "core.tokens.store:TokenRecord.imported_ns": _STEPS,
    "core.leases.store:LeaseRecord.imported_ns": _STEPS,
    "core.policy.policies:StoredPolicy.granted_ns": _STEPS,
    "methods.approle.method:SecretId.granted_ns": _STEPS,
    "storage.barrier.keyring:Keyring.epochs": Gated(Feature.KEY_EPOCHS, "core.seal.rotation"),
    "storage.barrier.keyring:Keyring.oldest_term": Gated(Feature.KEY_EPOCHS, "system.routes.full_rotation"),
    "cluster.replica:SnapshotStatus.is_confirmed_primary": Harmless("Without it, an election counts as a start."),
    "cluster.replica:SnapshotStatus.is_cut_off": Harmless("It only qualifies `is_confirmed_primary`."),
    "storage.archive.segment:Header.stored_generation": _OWNERSHIP,
    "storage.archive.segment:Header.is_primary": Harmless("A segment without a generation is judged by its keyrings."),
    "storage.archive.segment:Header.breaks": _BEHIND,
    "storage.archive.segment:Header.retention": Harmless("Without it, a take-over keeps as many bases as it finds."),
    "system.replication.records:Progress.time_ns": _BEHIND,
    "storage.archive.segment:Header.is_final": _SWITCHOVER,
    "system.backup.archive_settings:ArchiveSettings.generation": _OWNERSHIP,
    "system.backup.archive_settings:ArchiveSettings.is_behind": _BEHIND,
    "system.backup.archive_settings:ArchiveSettings.abandoned_ns": _BEHIND,
    "system.backup.archive_settings:ArchiveSettings.inherits_retention": Harmless(
        "An older leader applies the retention of its own settings, as it did before."
    ),
    "system.replication.records:Progress.generation": _OWNERSHIP,
    "system.replication.records:Progress.is_final": _SWITCHOVER,
    "core.audit.chain.links:Checkpoint.epoch": Harmless("It is empty until the keyring has an epoch, which is gated."),
    "core.audit.chain.links:Checkpoint.is_final": Harmless("Without it, a run is judged like that of a killed node."),
    "core.policy.control_groups:ControlGroup.remarks": Harmless("They only become warnings for the policy's writer."),
    "core.policy.control_groups:Factor.group_ids": Gated(Feature.CONTROL_GROUP_DEFAULTS, "core.policy.control_groups"),
    "core.policy.control_groups:ControlGroup.requires_reason": Gated(
        Feature.APPROVAL_REVIEWS, "core.policy.control_groups"
    ),
    "core.request.approvals.records:Approval.revision": Gated(
        Feature.APPROVAL_REVIEWS, "core.request.approvals.holding"
    ),
    "core.request.approvals.records:Approval.reason": _REASON,
    "sdk.messages:Request.approval_reason": _REASON,
    "core.routing.namespaces:NamespaceSeal.public_key": Harmless("If it is dropped, the next unsealing adds it."),
    "core.routing.namespaces:NamespaceSeal.term": Harmless("No full epoch starts while a member would drop it."),
    "core.routing.namespaces:NamespaceSeal.fingerprint": Gated(Feature.KEY_EPOCHS, "system.keys.namespaces"),
    "core.routing.namespaces:NamespaceSeal.predecessors": Gated(Feature.KEY_EPOCHS, "system.keys.namespaces"),
    "core.routing.namespaces:NamespaceSeal.rotated_ns": Gated(Feature.KEY_EPOCHS, "system.keys.namespaces"),
    "core.routing.namespaces:NamespaceSeal.has_old_values": Gated(Feature.KEY_EPOCHS, "system.keys.namespaces"),
    "cluster.replica:ArchiveStatus.known_checksum": Harmless("Without it, a new leader may store a base."),
    "core.quotas.lease_counts:_Rules.generation": Gated(Feature.RAISED_LIMITS, "system.routes.quotas"),
    "engines.pki.acme.records:Account.is_promoted": Gated(Feature.STRANGER_LIMITS, "engines.pki.acme.strangers"),
    "engines.pki.acme.records:Order.is_promoted": Gated(Feature.STRANGER_LIMITS, "engines.pki.acme.strangers"),
    "methods.jwt.browser:Returned.access_token": Gated(Feature.STRANGER_LIMITS, "methods.jwt.form_post"),
    "sdk.engine.responses:Login.account_names": _LOGIN_GUARD,
    "sdk.engine.responses:Login.lockout_names": _LOGIN_GUARD,
    "sdk.engine.responses:Login.possible_groups": _LOGIN_GUARD,
    "sdk.engine.responses:Login.possible_names": _LOGIN_GUARD,
    "sdk.engine.responses:Login.possible_policies": _LOGIN_GUARD,
    "sdk.engine.responses:Login.has_realms": Harmless("It has had its effect before the login is stored."),
    "sdk.engine.responses:Login.is_role_counted": Harmless("It has had its effect before the login is stored."),
    "storage.barrier.seal:SealConfig.restored_tag": Harmless("An older node unseals without that check, as before."),
    "sdk.messages:Request.is_jwt_wrapping_wanted": Harmless("Only the node that received the request reads it."),
    "sdk.messages:Request.typed_path": Harmless(
        "An older leader serves the normal path, as if the client had sent it."
    ),
    "system.backup.archive_settings:ArchiveSettings.is_append_only": Gated(
        Feature.APPEND_ONLY_ARCHIVES, "system.routes.archives"
    ),
    "system.unseal.root_key_rotation:RootKeys.changed_ns": Harmless("Without it, the age of the root key is unknown."),
    "cluster.transport.frames:Announce.authority_serial": Gated(Feature.KEY_EPOCHS, "system.keys.authority"),
    "cluster.transport.frames:Hello.continues": Gated(Feature.KEY_EPOCHS, "system.keys.authority"),
    "cluster.clocks:Progress.applied_index": Harmless("It matters only after a rewind, which needs upgraded members."),
    "cluster.clocks:Progress.reached_ns": Harmless("It matters only after a rewind, which needs upgraded members."),
    "storage.state.writeset:Stage.REWIND": Gated(Feature.REWINDS, "system.replication.loading"),
}
