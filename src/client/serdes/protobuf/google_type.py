"""Writes google_type.pb: the descriptors of google/type from the package googleapis-common-protos
(Apache-2.0, Google LLC).

Run it after `pip install googleapis-common-protos`.
"""

import importlib
import pkgutil
from pathlib import Path

import google.type
from google.protobuf.descriptor_pb2 import FileDescriptorProto

# One file for the whole package, without options, which Ottla does not need.
merged = FileDescriptorProto(package="google.type", syntax="proto3")
for name in sorted(
    module.name
    for module in pkgutil.iter_modules(google.type.__path__)
    if module.name.endswith("_pb2")
):
    file = FileDescriptorProto.FromString(
        importlib.import_module(f"google.type.{name}").DESCRIPTOR.serialized_pb
    )
    merged.message_type.extend(file.message_type)
    merged.enum_type.extend(file.enum_type)
Path(__file__).with_suffix(".pb").write_bytes(merged.SerializeToString())
