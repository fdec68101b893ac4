"""Encodes an event as Vault's protobuf message `EventReceived`, for subscribers that want binary events.

Importing protobuf takes a while, so `subscriber.py` imports this module only when a subscriber needs it.

Source: the field numbers in Vault's `sdk/logical/event.proto`.
"""

from typing import Final

from google.protobuf.struct_pb2 import Struct

from conclave.core.events.emitting import Event
from conclave.core.events.log import Cursor
from conclave.formats.protobuf import message
from conclave.system.events.formats import plugin_info

# `message` returns a class. Each field has its number and its type.
_PluginInfo: Final = message(
    "EventPluginInfo",
    mount_class=(1, str),
    mount_accessor=(2, str),
    mount_path=(3, str),
    plugin=(4, str),
    version=(6, str),
)
# `metadata` is a nested `Struct`, protobuf's form of a JSON object. On the wire, that is the same as its serialized bytes.
_Data: Final = message("EventData", id=(1, str), metadata=(2, bytes))
_Received: Final = message(
    "EventReceived", event=(1, _Data), namespace=(2, str), event_type=(3, str), plugin_info=(4, _PluginInfo)
)


def to_protobuf(cursor: Cursor, namespace_path: str, event: Event) -> bytes:
    """Return the message of an event. The event's id is `cursor`, its position in the event log."""
    metadata = Struct()
    metadata.update(event.full_metadata())
    received = _Received(
        event=_Data(id=str(cursor), metadata=metadata.SerializeToString()),
        namespace=namespace_path,
        event_type=event.type,
        plugin_info=_PluginInfo(**plugin_info(event)) if event.mount_path else None,
    )
    return bytes(received.SerializeToString())
