"""Ids of objects, 25 characters of base 36 as in Docker, and of their images. Pure."""

from __future__ import annotations

import hashlib

from swarmlet.model import TaskId
from swarmlet.util.numerals import SHORT_ID

ID_CHARACTERS = 25
ID_ALPHABET = "0123456789abcdefghijklmnopqrstuvwxyz"


def row_id(container: str) -> TaskId:
    """An id for the row of a task's earlier container: the same each time, and like any other."""
    number = int.from_bytes(hashlib.sha256(container.encode()).digest(), "big")
    characters = []
    for _ in range(ID_CHARACTERS):
        number, place = divmod(number, len(ID_ALPHABET))
        characters.append(ID_ALPHABET[place])
    return TaskId("".join(characters))


def is_row_of(reference: str, container: str) -> bool:
    """Whether *reference* is the id of that row, whole or as `service ps` shortens it."""
    return len(reference) in (SHORT_ID, ID_CHARACTERS) and row_id(container).startswith(reference)


def digest_in(image: str) -> str:
    """Return the digest that the name *image* ends with; "" if it has none."""
    return image.partition("@")[2]
