"""Checks passwords against bcrypt hashes in a thread, and remembers the right ones."""

from __future__ import annotations

import hashlib
from collections import Counter

import trio
lazy import bcrypt

from swarmlet.addons.ingress.guards import Logins

#: Checks that wait for the thread: in all, and of one client.
WAITING_MAX, WAITING_PER_CLIENT_MAX = 64, 4
REMEMBERED_MAX = 4096
#: bcrypt reads no more of a password.
_PASSWORD_BYTES = 72


class Busy(Exception):
    """Too many checks are waiting."""


class Passwords:
    """One thread checks, so that wrong passwords can take one CPU at most."""

    def __init__(self) -> None:
        self._right: dict[tuple[bytes, bytes], None] = {}  # by hash and digest, the oldest first
        self._checking: dict[tuple[bytes, bytes], trio.Event] = {}
        self._waiting: Counter[str] = Counter()
        self._thread = trio.CapacityLimiter(1)

    def is_known(self, login: bytes, logins: Logins) -> bool:
        """Whether *login* is right, as far as that can be said at once."""
        digest = hashlib.sha256(login).digest()
        hashed = logins.hashes.get(login.partition(b":")[0])
        return digest in logins.digests or (hashed, digest) in self._right

    async def check(self, login: bytes, logins: Logins, client: str) -> bool:
        """Raises Busy. The requests that a browser sends at once share one check."""
        user, _, password = login.partition(b":")
        # An unknown user takes as long as a known one, so the time does not show who exists.
        hashed = logins.hashes.get(user) or next(iter(logins.hashes.values()))
        key = hashed, hashlib.sha256(login).digest()
        if key in self._checking:
            await self._checking[key].wait()
        elif key not in self._right:
            if (
                len(self._checking) >= WAITING_MAX
                or self._waiting[client] >= WAITING_PER_CLIENT_MAX
            ):
                raise Busy
            self._checking[key] = trio.Event()
            self._waiting[client] += 1
            try:
                with trio.CancelScope(shield=True):  # others may wait for the result
                    is_right = await trio.to_thread.run_sync(
                        _matches, password, hashed, limiter=self._thread
                    )
                if is_right and user in logins.hashes:
                    self._right[key] = None
                    if len(self._right) > REMEMBERED_MAX:
                        del self._right[next(iter(self._right))]
            finally:
                self._checking.pop(key).set()
                self._waiting -= Counter([client])
        return self.is_known(login, logins)


def _matches(password: bytes, hashed: bytes) -> bool:
    try:
        return bcrypt.checkpw(password[:_PASSWORD_BYTES], hashed)
    except ValueError:  # the salt is damaged
        return False
