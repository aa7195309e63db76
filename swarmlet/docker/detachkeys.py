"""The keys that let go of a container without ending it: ctrl-p,ctrl-q unless said otherwise. Pure.

What a person types passes through; a sequence that began and went on otherwise is sent as it was
typed. (Docker: github.com/moby/term, escape proxy.)
"""

from __future__ import annotations

DEFAULT = "ctrl-p,ctrl-q"
#: ctrl- with the characters from @ to _, as a terminal makes them.
_CONTROLS = "@abcdefghijklmnopqrstuvwxyz[\\]^_"


def parse_keys(text: str) -> bytes:
    """`ctrl-p,ctrl-q` as the bytes that a terminal sends. Raises ValueError."""
    keys = bytearray()
    for word in (text or DEFAULT).split(","):
        lower = word.lower()
        if len(word) == 1 and word.isascii():
            keys += word.encode()
        elif word == "DEL":
            keys.append(0x7F)
        elif lower.startswith("ctrl-") and len(lower) == 6 and lower[5] in _CONTROLS:
            keys.append(_CONTROLS.index(lower[5]))
        else:
            raise ValueError(f"{word[:20]!r} is not a key; write ctrl-p,ctrl-q or x")
    return bytes(keys)


class KeyScan:
    """Finds a sequence of keys in what is typed, and holds back what may be its beginning."""

    def __init__(self, keys: bytes) -> None:
        self._keys = keys
        self._held = b""
        self.found = False

    def feed(self, data: bytes) -> bytes:
        """Return what is to be sent."""
        out = bytearray()
        for byte in data:
            self._held += bytes((byte,))
            while self._held and not self._keys.startswith(self._held):
                out.append(self._held[0])
                self._held = self._held[1:]
            if self._held == self._keys:
                self.found = True
                break
        return bytes(out)
