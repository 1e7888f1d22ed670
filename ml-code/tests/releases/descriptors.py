"""Compiles the files in proto/, and finds changes that are incompatible with a release."""

import subprocess
import sys
import tempfile
from pathlib import Path

from google.protobuf.descriptor_pb2 import FileDescriptorSet

PROTO = Path(__file__).parents[3] / "proto"


def compile_protos():
    """Returns the descriptors of all our messages and services."""
    sources = sorted(str(path.relative_to(PROTO)) for path in PROTO.rglob("*.proto"))
    with tempfile.NamedTemporaryFile() as out:
        protoc = [
            sys.executable,
            "-m",
            "grpc_tools.protoc",
            "-I.",
            f"--descriptor_set_out={out.name}",
        ]
        subprocess.run([*protoc, *sources], cwd=PROTO, check=True)
        return FileDescriptorSet.FromString(out.read())


def declarations(descriptors):
    """Maps the full name of each field, enum value and method to what must stay as it is."""
    found = {}

    def add_types(scope, messages, enums):
        for enum in enums:
            found.update(
                {f"{scope}.{enum.name}.{value.name}": value.number for value in enum.value}
            )
        for message in messages:
            for field in message.field:
                oneof = (
                    message.oneof_decl[field.oneof_index].name
                    if field.HasField("oneof_index")
                    else None
                )
                layout = (field.number, field.label, field.type, field.type_name, oneof)
                found[f"{scope}.{message.name}.{field.name}"] = layout
            add_types(f"{scope}.{message.name}", message.nested_type, message.enum_type)

    for file in descriptors.file:
        add_types(file.package, file.message_type, file.enum_type)
        for service in file.service:
            for method in service.method:
                signature = (
                    method.input_type,
                    method.output_type,
                    method.client_streaming,
                    method.server_streaming,
                )
                found[f"{file.package}.{service.name}.{method.name}"] = signature
    return found


def breaking_changes(old, new):
    """Returns the names that `old` declares, and that `new` lacks or declares differently."""
    current = declarations(new)
    return [name for name, declared in declarations(old).items() if current.get(name) != declared]
