"""Work in a thread beside the one that gives it."""

from __future__ import annotations

import errno
import threading

import pytest

from swarmlet.files.background import WAITING_MAX, BackgroundWorker


def test_pieces_are_done_in_order_by_another_thread() -> None:
    done: list[tuple[bytes, bool]] = []
    given = [bytes([number]) for number in range(3 * WAITING_MAX)]
    own = threading.current_thread()
    with BackgroundWorker(
        lambda piece: done.append((piece, threading.current_thread() is own))
    ) as beside:
        for piece in given:
            beside.put(piece)
    assert done == [(piece, False) for piece in given]


def test_a_failure_comes_out_and_ends_the_work() -> None:
    done: list[bytes] = []

    def work(piece: bytes) -> None:
        done.append(piece)
        raise OSError(errno.ENOSPC, "full")

    def give(count: int) -> None:
        with BackgroundWorker(work) as beside:
            for _ in range(count):
                beside.put(b"piece")

    for count in (1, 3 * WAITING_MAX):  # more than can wait: nobody hangs
        done.clear()
        with pytest.raises(OSError, match="full"):
            give(count)
        assert done == [b"piece"]


def test_a_failure_of_the_giver_is_its_own() -> None:
    done: list[bytes] = []

    def give() -> None:
        with BackgroundWorker(done.append) as beside:
            beside.put(b"piece")
            raise KeyError

    with pytest.raises(KeyError):
        give()
    assert done == [b"piece"]
