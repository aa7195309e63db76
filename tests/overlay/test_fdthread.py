"""Threads with descriptors of their own."""

from __future__ import annotations

import gc
import os
import threading

import pytest

from overlay.fdthread import KEPT, own_descriptors, run_apart


def test_what_is_opened_and_closed_there_is_nobody_elses() -> None:
    reader, writer = os.pipe()

    def work() -> int:
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(writer)
        return os.open(os.devnull, os.O_RDONLY)

    try:
        assert run_apart(work) <= reader
        os.write(writer, b"x")
        assert os.read(reader, 1) == b"x"
        os.close(writer)
        assert os.read(reader, 1) == b"", "a copy of the pipe is still open"
    finally:
        os.close(reader)


def test_low_numbers_are_there_however_many_descriptors_are_open() -> None:
    def work() -> tuple[int, int]:
        own, highest = own_descriptors(), 0
        for _ in range(3 * KEPT):
            own.give_low()
            low = os.open(os.devnull, os.O_RDONLY)
            own.later.callback(os.close, low)
            highest = max(highest, low)
            others = os.open(os.devnull, os.O_RDONLY)
        return highest, others

    highest, others = run_apart(work)
    assert highest < 2 * KEPT + 10 < others


def test_the_answer_is_given_before_what_is_done_later() -> None:
    may_close, closed = threading.Event(), threading.Event()

    def close() -> None:
        may_close.wait(10)
        closed.set()

    def work() -> str:
        own_descriptors().later.callback(close)
        assert not gc.isenabled()
        return "answer"

    assert run_apart(work) == "answer"
    assert not closed.is_set()
    may_close.set()
    assert closed.wait(10)


def test_what_it_raises_is_the_callers() -> None:
    def work() -> None:
        raise FileNotFoundError("no such thing")

    with pytest.raises(FileNotFoundError, match="no such thing"):
        run_apart(work)


class Held:
    """A file that is closed when nobody refers to it any more."""

    def __init__(self) -> None:
        self.number = os.open(os.devnull, os.O_RDONLY)

    def __del__(self) -> None:
        os.close(self.number)


def test_a_failure_closes_no_file_of_the_caller() -> None:
    """What its frames held has a number that is another file's here."""
    ours = os.open(os.devnull, os.O_RDONLY)

    def work() -> None:
        held = Held()
        while held.number < ours:
            os.open(os.devnull, os.O_RDONLY)
            held = Held()
        raise ValueError(f"with {held.number} open")

    with pytest.raises(ValueError, match=f"with {ours} open"):
        run_apart(work)
    gc.collect()
    os.fstat(ours)
    os.close(ours)
