"""A peer that speaks HTTP/2 frame by frame, and so can break every rule."""

from __future__ import annotations

import struct
from collections import defaultdict
from collections.abc import Callable, Sequence

import trio
from hpack import Decoder, Encoder

from tests.addons.proxy.sites import PATH

type Block = Sequence[tuple[bytes, bytes]]

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
DATA, HEADERS, PRIORITY, RESET, SETTINGS, PUSH, PING, GOAWAY, WINDOW, CONTINUATION = range(10)
END_STREAM, ACK, END_HEADERS, PADDED = 1, 1, 4, 8
FRAME_BYTES = 16384


def frame(kind: int, flags: int, id_: int, payload: bytes = b"") -> bytes:
    return len(payload).to_bytes(3) + struct.pack(">BBI", kind, flags, id_) + payload


def head(*more: tuple[bytes, bytes], **pseudo: bytes | None) -> Block:
    own = {"method": b"GET", "scheme": b"http", "authority": b"shop.example.com", "path": PATH}
    first = [(f":{name}".encode(), value) for name, value in (own | pseudo).items()]
    return [(name, value) for name, value in (*first, *more) if value is not None]


class Frames:
    """Encodes blocks of fields for one connection."""

    def __init__(self) -> None:
        self._encoder = Encoder()

    def fields(self, id_: int, block: Block, *, end: bool = True) -> bytes:
        data = self._encoder.encode(block)
        pieces = [data[at : at + FRAME_BYTES] for at in range(0, len(data) or 1, FRAME_BYTES)]
        flags = [END_STREAM * end, *[0] * (len(pieces) - 1)]
        flags[-1] |= END_HEADERS
        kinds = [HEADERS, *[CONTINUATION] * (len(pieces) - 1)]
        return b"".join(map(frame, kinds, flags, [id_] * len(pieces), pieces, strict=True))


class Peer(Frames):
    """Gathers what it hears by stream. It returns no credit by itself."""

    def __init__(self, stream: trio.SocketStream) -> None:
        super().__init__()
        self.send = stream.send_all
        self._stream, self._decoder, self._pending = stream, Decoder(1 << 20), b""
        self.heads: defaultdict[int, list[dict[bytes, bytes]]] = defaultdict(list)
        self.bodies: defaultdict[int, bytes] = defaultdict(bytes)
        self.ended: set[int] = set()
        self.resets: dict[int, int] = {}
        self.settings: dict[int, int] = {}
        self.goaways: list[tuple[int, int]] = []  # the last stream, and the code
        self.pongs: list[bytes] = []
        self.is_closed = False

    async def greet(self, preface: bytes = PREFACE) -> Peer:
        await self.send(preface + frame(SETTINGS, 0, 0))
        await self.until(lambda: self.settings)
        await self.send(frame(SETTINGS, ACK, 0))
        return self

    async def outcome(self, id_: int) -> bytes | int | None:
        """Return the final status, or the code of the stream's reset; None if the peer closes."""

        def found() -> bytes | int | None:
            statuses = (one.get(b":status", b"") for one in self.heads[id_])
            return next((one for one in statuses if one >= b"200"), self.resets.get(id_))

        await self.until(lambda: found() is not None)
        return found()

    async def until(self, is_done: Callable[[], object]) -> None:
        while not is_done() and not self.is_closed:
            if len(self._pending) >= (end := 9 + int.from_bytes(self._pending[:3])):
                whole, self._pending = self._pending[:end], self._pending[end:]
                self._hear(*struct.unpack_from(">BBI", whole, 3), whole[9:])
            else:
                self._pending += (piece := await self._stream.receive_some())
                self.is_closed = not piece

    def _hear(self, kind: int, flags: int, id_: int, payload: bytes) -> None:
        if kind == HEADERS:
            self.heads[id_].append(dict(self._decoder.decode(payload, raw=True)))
        elif kind == DATA:
            self.bodies[id_] += payload
        elif kind == RESET:
            self.resets.setdefault(id_, int.from_bytes(payload))
        elif kind == SETTINGS:
            self.settings |= dict(struct.iter_unpack(">HI", payload))
        elif kind == GOAWAY:
            self.goaways.append(struct.unpack_from(">II", payload))
        elif kind == PING and flags & ACK:
            self.pongs.append(payload)
        if kind in (DATA, HEADERS) and flags & END_STREAM:
            self.ended.add(id_)
