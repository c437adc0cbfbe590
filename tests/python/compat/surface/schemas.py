"""The entries of the .proto files and of the chart's schema."""

import json
import subprocess

from google.protobuf import descriptor_pb2

_FIELD = descriptor_pb2.FieldDescriptorProto


def read_protos(source):
    root = source / "proto"
    files = sorted(x.relative_to(root) for x in root.glob("paramo/**/*.proto"))
    command = ["protoc", "--descriptor_set_out=/dev/stdout", *files]
    descriptors = descriptor_pb2.FileDescriptorSet.FromString(
        subprocess.check_output(command, cwd=root)
    )
    return {
        f"proto {name}": detail
        for file in descriptors.file
        for name, detail in _file(file)
    }


def _file(file):
    prefix = _short(f".{file.package}.")
    yield from _types(prefix, file.message_type, file.enum_type)
    for service in file.service:
        for rpc in service.method:
            request = "stream " * rpc.client_streaming + _short(rpc.input_type)
            reply = "stream " * rpc.server_streaming + _short(rpc.output_type)
            yield f"{prefix}{service.name}/{rpc.name}", f"{request} -> {reply}"


def _types(prefix, messages, enums):
    for enum in enums:
        for value in enum.value:
            yield f"{prefix}{enum.name}.{value.name}", str(value.number)
    for message in messages:
        inner = f"{prefix}{message.name}."
        for field in message.field:
            yield inner + field.name, _field(message, field)
        yield from _types(inner, message.nested_type, message.enum_type)


def _field(message, field):
    words = [str(field.number)]
    if field.label == _FIELD.LABEL_REPEATED:
        words.append("repeated")
    elif field.proto3_optional:
        words.append("optional")
    elif field.HasField("oneof_index"):
        words.append(f"oneof({message.oneof_decl[field.oneof_index].name})")
    scalar = _FIELD.Type.Name(field.type).removeprefix("TYPE_").lower()
    return " ".join([*words, _short(field.type_name) or scalar])


def _short(name):
    return name.removeprefix(".paramo.v1.")


def read_chart(source):
    """Helm refuses values that the schema lacks, so it lists all of them."""
    path = source / "deploy/helm/paramo/values.schema.json"
    if not path.exists():  # release 0.1.0 has no chart
        return {}
    schema = json.loads(path.read_text())
    return dict(_values("", schema, schema.get("definitions")))


def _values(path, node, definitions):
    while "$ref" in node:
        node = definitions[node["$ref"].rpartition("/")[2]]
    if path:
        accepted = node.get("enum", node.get("type", []))
        accepted = [accepted] if isinstance(accepted, str) else accepted
        yield f"chart {path}", "|".join(str(x) or "''" for x in accepted)
    for key, child in node.get("properties", {}).items():
        yield from _values(f"{path}.{key}".lstrip("."), child, definitions)
    for key, suffix in ("items", "[]"), ("additionalProperties", ".*"):
        if isinstance(node.get(key), dict):
            yield from _values(path + suffix, node[key], definitions)
