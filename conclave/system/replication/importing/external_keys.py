"""Imports OpenBao's external keys of a namespace: configurations, keys and grants.

An *external key* stays in an HSM or in another server, its *holder* (`system/lifecycle/external_keys/`). A *configuration*
says how to reach a holder, and a *grant* lets a mount use one key. The import only copies records, and calls no holder.

If a block of `namespace.item` rejects its record, the report names that object, and the import goes on with the next.
"""

from typing import Final

from conclave.importing.context import NamespaceImport
from conclave.sdk.fields.bodies import convert_fields
from conclave.system.lifecycle.external_keys.calls import KeySettings
from conclave.system.lifecycle.external_keys.records import Config, KeyTable
from conclave.system.lifecycle.external_keys.seal_keys import key_location
from conclave.system.lifecycle.external_keys.settings import Settings
from conclave.system.replication.importing.target import Obstacles

CONFIGS: Final = "sys/external-keys/configs/"
KEYS: Final = "sys/external-keys/keys/"


def import_external_keys(namespace: NamespaceImport, obstacles: Obstacles) -> None:
    """Import the external keys of a namespace. Call it after the import of the mounts, because the grants name those.

    A configuration that this cluster already has is added to `obstacles`, which reject the whole import.
    """
    for config, record in namespace.source.records(CONFIGS):
        table = KeyTable(namespace.view)
        path = CONFIGS + config
        if table.find_config(config):
            obstacles.add(f"the configuration {config} of external keys")
        with namespace.item(path, "external_key_configs", record):
            fields = record.child("values").take(*Settings.__struct_fields__) | record.take("plugin")
            settings = convert_fields(Settings, fields)
            table.put_config(config, Config(settings))
            if settings.lib:  # the PKCS#11 library of an HSM
                remedy = f'add "{settings.lib}" to pkcs11_aliases of every node'
                remedy += f", and {namespace.path} to pkcs11_namespaces" if namespace.path else ""
                namespace.run.report.note(namespace.path + path, "the nodes' configuration names its library", remedy)
        for key, entry in namespace.source.records(f"{KEYS}{config}/"):
            with namespace.item(f"{path}/keys/{key}", "external_keys", entry):
                fields = entry.child("values").take(*KeySettings.__struct_fields__)
                table.put_key(config, key, convert_fields(KeySettings, fields))
                paths = set(entry.get("grants") or ())  # of the mounts that may use the key
                table.put_grants(config, key, paths & namespace.mounts.keys())
                _note_data_keys(namespace, table, config, key)
                for mount in sorted(paths - namespace.mounts.keys()):
                    grant = f"{namespace.path}{path}/keys/{key}/grants/{mount}"
                    namespace.run.report.skip(
                        grant, "no imported mount has this path", "write the grant if you need it"
                    )


def _note_data_keys(namespace: NamespaceImport, table: KeyTable, config: str, key: str) -> None:
    # A seal may have used the same key, so Conclave refuses to decrypt values that look like an unseal key. When it encrypts
    # such a value for a user, it adds a suffix (`lifecycle/external_keys/seal_keys.py`). The old server's ciphertexts lack
    # that suffix.
    if any(mount.type == "transit" for mount in table.granted_mounts(config, key)):
        location = key_location(table.config(config).settings, table.key(config, key).settings)
        namespace.run.report.note(
            f"{namespace.path}{CONFIGS}{config}/keys/{key}",
            "its earlier ciphertexts of 32-byte values do not decrypt yet, because they could hold an unseal key; "
            "in new ones, the old server would find a suffix",
            f'if the key encrypts data and no seal has ever used it, add "{location}" to non_seal_keys of every node',
        )
