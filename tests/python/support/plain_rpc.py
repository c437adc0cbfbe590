"""One gRPC call without TLS, and a reader for its reply.

The module uses only the standard library and starts no thread. A test may
therefore fork afterwards, or run on the bare Python of the wheel's checks.
"""

import collections
import socket
import struct

_DATA, _HEADERS, _RESET, _SETTINGS, _WINDOW_UPDATE = 0, 1, 3, 4, 8
_END_STREAM, _END_HEADERS = 1, 4
_INITIAL_WINDOW_SIZE, _WINDOW_BYTES = 4, 1 << 30
_STREAM = 1
_VARINT, _FIXED64, _BYTES, _FIXED32 = 0, 1, 2, 5
_CALL_SECONDS = 10


class Message:
    """A protobuf message whose fields are read by their numbers."""

    def __init__(self, data):
        self._fields = collections.defaultdict(list)
        at = 0
        while at < len(data):
            tag, at = _read_varint(data, at)
            value, at = _read_value(data, at, tag & 7)
            self._fields[tag >> 3].append(value)

    def number(self, field):
        return (self._fields[field] or [0])[-1]

    def text(self, field):
        return (self._fields[field] or [b""])[-1].decode()

    def is_set(self, field):
        return bool(self._fields[field])

    def messages(self, field):
        return [Message(data) for data in self._fields[field]]


def call(address, method, request=b""):
    """Returns the reply to a method such as "Admin/Stats".

    Returns None if the process does not answer, or answers with an error.
    """
    host, port = address.rsplit(":", 1)
    try:
        with (
            socket.create_connection((host, int(port)), _CALL_SECONDS) as link,
            link.makefile("rb") as source,
        ):
            link.sendall(_encode_call(method, request))
            body = _read_body(source)
    except OSError:
        return None
    if len(body) < 5 or len(body) != 5 + int.from_bytes(body[1:5], "big"):
        return None
    return Message(body[5:])


def _encode_call(method, request):
    headers = {
        ":method": "POST",
        ":scheme": "http",
        ":path": f"/paramo.v1.{method}",
        ":authority": "test",
        "content-type": "application/grpc",
        "te": "trailers",
    }
    # HPACK's plain literals, which are valid up to a length of 126.
    block = "".join(
        f"\0{chr(len(name))}{name}{chr(len(value))}{value}"
        for name, value in headers.items()
    )
    window = struct.pack(">HI", _INITIAL_WINDOW_SIZE, _WINDOW_BYTES)
    body = struct.pack(">BI", 0, len(request)) + request
    frames = [
        (_SETTINGS, 0, 0, window),
        (_WINDOW_UPDATE, 0, 0, struct.pack(">I", _WINDOW_BYTES)),
        (_HEADERS, _END_HEADERS, _STREAM, block.encode()),
        (_DATA, _END_STREAM, _STREAM, body),
    ]
    return b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"".join(
        struct.pack(">IBI", len(data) << 8 | kind, flags, stream) + data
        for kind, flags, stream, data in frames
    )


def _read_body(source):
    body = b""
    while len(head := source.read(9)) == 9:
        word, flags, stream = struct.unpack(">IBI", head)
        kind, data = word & 255, source.read(word >> 8)
        if kind == _DATA:
            body += data
        if stream == _STREAM and (kind == _RESET or flags & _END_STREAM):
            break
    return body


def _read_value(data, at, kind):
    if kind == _VARINT:
        return _read_varint(data, at)
    if kind == _BYTES:
        size, at = _read_varint(data, at)
        return data[at : at + size], at + size
    size = {_FIXED64: 8, _FIXED32: 4}[kind]
    return int.from_bytes(data[at : at + size], "little"), at + size


def _read_varint(data, at):
    value = shift = 0
    while True:
        value |= (data[at] & 127) << shift
        at, shift = at + 1, shift + 7
        if data[at - 1] < 128:
            return value, at
