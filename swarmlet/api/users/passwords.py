"""Hashes passwords with Argon2id: in a thread, one at a time, and with a short queue."""

from __future__ import annotations

import secrets
import unicodedata
from collections.abc import Callable
from functools import partial
from typing import Final

import trio
from cryptography.exceptions import InvalidKey
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from swarmlet.http.exchange import ApiError

#: OWASP's recommendation. The memory is given back after each hash.
MEMORY_KIB: Final = 19 * 1024
ITERATIONS: Final = 2
WAITING_MAX: Final = 16

_limiter = trio.lowlevel.RunVar[trio.CapacityLimiter | None]("hashing", None)


async def hash_password(password: str) -> str:
    """Return a PHC string, which has the salt and the cost in it. Raises ApiError 429."""
    argon = Argon2id(
        salt=secrets.token_bytes(16),
        length=32,
        iterations=ITERATIONS,
        lanes=1,
        memory_cost=MEMORY_KIB,
    )
    return await _in_turn(partial(argon.derive_phc_encoded, _encoded(password)))


async def is_right(password: str, password_hash: str) -> bool:
    """Without a hash it takes as long, so that nobody learns which users exist."""
    if not password_hash:
        await hash_password(password)
        return False
    try:
        await _in_turn(partial(Argon2id.verify_phc_encoded, _encoded(password), password_hash))
    except InvalidKey:
        return False
    return True


def _encoded(password: str) -> bytes:
    # Keyboards differ in whether an accent is a character of its own.
    return unicodedata.normalize("NFKC", password).encode(errors="surrogatepass")


async def _in_turn[T](work: Callable[[], T]) -> T:
    if (limiter := _limiter.get()) is None:
        _limiter.set(limiter := trio.CapacityLimiter(1))
    if limiter.statistics().tasks_waiting >= WAITING_MAX:
        raise ApiError(429, "too many passwords are being checked; try again in a moment")
    return await trio.to_thread.run_sync(work, limiter=limiter)
