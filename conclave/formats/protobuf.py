"""Protocol Buffers messages that are declared in Python, as for the few records of Vault that are not JSON.

    Version = message("Version", data=(1, bytes), created=(2, Timestamp))
    Entity = message("Entity", name=(3, str), metadata=(4, {str: str}), policies=(8, [str]))
    version = Version.FromString(stored)

Each field has its number and its type. A type is `str`, `bytes`, `bool`, `int` (any varint), another message, a list of one
of these, or a map. Absent fields have their zero value, and unknown ones are ignored.

Loading this module takes a while, so only the features that need it import it: the migration of Vault's data, binary events,
and the plugins of kube-apiserver.
"""

import itertools
from typing import Any, Final

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.descriptor_pb2 import DescriptorProto, FieldDescriptorProto, FileDescriptorProto
from google.protobuf.message import DecodeError as DecodeError  # noqa: PLC0414  (for callers)
from google.protobuf.unknown_fields import UnknownFieldSet

_SCALARS: Final = {
    str: FieldDescriptorProto.TYPE_STRING,
    bytes: FieldDescriptorProto.TYPE_BYTES,
    bool: FieldDescriptorProto.TYPE_BOOL,
    int: FieldDescriptorProto.TYPE_INT64,
}
_pool: Final = descriptor_pool.DescriptorPool()
_packages: Final = (f"m{number}" for number in itertools.count())


def message(name: str, /, **fields: tuple[int, Any]) -> Any:
    """Return the class of a message; each field has its number and its type."""
    # This builds the descriptor that `protoc` would generate from a file with this one message.
    package = next(_packages)  # Each message has a package of its own, so that names need not be unique.
    file = FileDescriptorProto(name=package, package=package, syntax="proto3")
    declared = file.message_type.add(name=name)
    for field_name, (number, kind) in fields.items():
        if isinstance(kind, dict):
            # In Protocol Buffers, the map `custom_data` is a list of nested messages `CustomDataEntry`, each with a key
            # and a value.
            entry = declared.nested_type.add(name=f"{field_name.title().replace('_', '')}Entry")
            entry.options.map_entry = True
            ((key_kind, value_kind),) = kind.items()
            _add_field(file, entry, "key", 1, key_kind)
            _add_field(file, entry, "value", 2, value_kind)
            _add_field(file, declared, field_name, number, [f".{package}.{name}.{entry.name}"])
        else:
            _add_field(file, declared, field_name, number, kind)
    _pool.Add(file)
    return message_factory.GetMessageClass(_pool.FindMessageTypeByName(f"{package}.{name}"))


def _add_field(file: FileDescriptorProto, owner: DescriptorProto, name: str, number: int, kind: Any) -> None:
    field = owner.field.add(name=name, number=number, label=FieldDescriptorProto.LABEL_OPTIONAL)
    if isinstance(kind, list):
        field.label = FieldDescriptorProto.LABEL_REPEATED
        (kind,) = kind
    field.type = _SCALARS.get(kind, FieldDescriptorProto.TYPE_MESSAGE)
    if isinstance(kind, str):  # the full name of a map's entry, which has no class yet
        field.type_name = kind
    elif kind not in _SCALARS:  # the class of another message, whose file this one must import
        field.type_name = f".{kind.DESCRIPTOR.full_name}"
        if kind.DESCRIPTOR.file.name not in file.dependency:
            file.dependency.append(kind.DESCRIPTOR.file.name)


Timestamp: Final = message("Timestamp", seconds=(1, int), nanos=(2, int))
"""A time since 1970, or a duration."""


def unknown_fields(decoded: Any) -> list[int]:
    """Return the numbers of the fields that a message has, but its class does not declare."""
    unknown = UnknownFieldSet(decoded)
    return sorted({unknown[index].field_number for index in range(len(unknown))})


def nanoseconds_of(timestamp: Any) -> int:
    """Return a `Timestamp` in nanoseconds; 0 if it is absent, or Go's zero time."""
    return max(0, int(timestamp.seconds * 1_000_000_000 + timestamp.nanos))
