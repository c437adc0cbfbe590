"""An HTTP/2 client that sends exactly the frames that a test asks for."""

import collections
import dataclasses
import itertools
import socket
import ssl
import struct
import urllib.parse

import hpack
from support.waiting import TIMEOUT

DATA, HEADERS, RESET, SETTINGS, PING = 0, 1, 3, 4, 6
GOAWAY, WINDOW_UPDATE, CONTINUATION = 7, 8, 9
END_STREAM, ACK, END_HEADERS = 1, 1, 4
NO_ERROR, PROTOCOL_ERROR, CANCEL, ENHANCE_YOUR_CALM = 0, 1, 8, 11
FRAME_BYTES = 16384  # allowed without reading the settings
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
LOOKUP = "/paramo.v1.Serving/Lookup"

Frame = collections.namedtuple("Frame", "kind flags stream body")


def frame(kind, flags, stream, body=b""):
    return struct.pack(">IBI", len(body) << 8 | kind, flags, stream) + body


def read_frame(source):
    """Returns None if the connection has ended."""
    head = source.read(9)
    if len(head) < 9:
        return None
    word, flags, stream = struct.unpack(">IBI", head)
    return Frame(word & 255, flags, stream, source.read(word >> 8))


def message(body, compressed=False):
    return struct.pack(">BI", compressed, len(body)) + body


def header_block(changes=None):
    """Returns the headers of a lookup. A value of None removes a header."""
    headers = {":method": "POST", ":scheme": "http", ":path": LOOKUP}
    headers |= {":authority": "serving", "content-type": "application/grpc"}
    headers |= changes or {}
    # Headers that never enter HPACK's table are valid on any connection.
    fields = [(*pair, True) for pair in headers.items() if pair[1] is not None]
    return hpack.Encoder().encode(fields, huffman=False)


def dial(address):
    host, port = address.split(":")
    link = socket.create_connection((host, int(port)), TIMEOUT)
    link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return link


def tls_context(folder):
    context = ssl.create_default_context(cafile=folder / "ca.crt")
    context.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    context.set_alpn_protocols(["h2"])
    return context


@dataclasses.dataclass
class Response:
    headers: dict = dataclasses.field(default_factory=dict)
    data: bytes = b""
    reset: int | None = None

    @property
    def status(self):
        text = urllib.parse.unquote(self.headers.get("grpc-message", ""))
        return int(self.headers["grpc-status"]), text


class Client:
    """Reads only when asked to, and then confirms settings and pings.

    `link` is a connected socket. Without `window`, the server can send only
    64 KiB of replies.
    """

    def __init__(self, link, window=True):
        self.link, self._source = link, link.makefile("rb")
        self._decoder, self._streams = hpack.Decoder(), itertools.count(1, 2)
        self.responses = collections.defaultdict(Response)
        self.settings, self.goaways, self.pongs = {}, [], 0
        if window:
            self.send(
                PREFACE + frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30)),
                frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)),
            )
        else:
            self.send(PREFACE, frame(SETTINGS, 0, 0))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._source.close()
        self.link.close()

    def send(self, *frames):
        self.link.sendall(b"".join(frames))

    def new_stream(self):
        return next(self._streams)

    def start(self, data, headers=None, *, ends=True):
        """Sends a call with `data` as its body, and returns its stream."""
        stream = self.new_stream()
        frames = [frame(HEADERS, END_HEADERS, stream, header_block(headers))]
        for at in range(0, len(data) or 1, FRAME_BYTES):
            is_last = ends and at + FRAME_BYTES >= len(data)
            part = data[at : at + FRAME_BYTES]
            frames.append(frame(DATA, END_STREAM * is_last, stream, part))
        self.send(*frames)
        return stream

    def finish(self, stream):
        """Waits for a status or a reset."""
        response = self.responses[stream]
        self.read_until(
            lambda: (
                "grpc-status" in response.headers or response.reset is not None
            )
        )
        return response

    def read_until(self, condition):
        while not condition():
            assert self.read(), f"the connection has ended: {self.goaways}"

    def read_to_end(self):
        try:
            while self.read():
                pass
        except ConnectionError:
            pass

    def read(self):
        """Handles one frame, and returns False if the connection has ended."""
        if (received := read_frame(self._source)) is None:
            return False
        kind, flags, stream, body = received
        if kind == HEADERS:
            self.responses[stream].headers.update(self._decoder.decode(body))
        elif kind == DATA:
            self.responses[stream].data += body
        elif kind == RESET:
            self.responses[stream].reset = int.from_bytes(body)
        elif kind == GOAWAY:
            self.goaways.append((int.from_bytes(body[4:8]), body[8:].decode()))
        elif kind == PING and flags & ACK:
            self.pongs += 1
        elif kind == PING:
            self.send(frame(PING, ACK, 0, body))
        elif kind == SETTINGS and not flags & ACK:
            self.settings |= dict(struct.iter_unpack(">HI", body))
            self.send(frame(SETTINGS, ACK, 0))
        return True
