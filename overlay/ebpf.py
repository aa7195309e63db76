"""Programs and hash tables of eBPF, as bpf(2) takes them. Nothing of ours.

Sync. Each function that returns a descriptor leaves it to the caller to close. What the kernel
refuses is an OSError. The programs are a few dozen instructions, so they are assembled here: a
loader such as libbpf would bring a compiler into the build and a library onto each host.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

#: The number of bpf(2), for programs of 64 bits.
SYS_BPF = {"x86_64": 321, "aarch64": 280}

# linux/bpf.h
MAP_CREATE, MAP_UPDATE_ELEM, MAP_DELETE_ELEM, PROG_LOAD = 0, 2, 3, 5
PROG_GET_FD_BY_ID, MAP_GET_FD_BY_ID, OBJ_GET_INFO_BY_FD, MAP_LOOKUP_BATCH = 13, 14, 15, 24
MAP_TYPE_HASH, MAP_TYPE_DEVMAP_HASH, PROG_TYPE_SCHED_CLS = 1, 25, 3
F_NO_PREALLOC = PSEUDO_MAP_FD = 1
ATTRIBUTES_BYTES = 128
#: The beginning of struct bpf_prog_info: what comes before, nr_map_ids, map_ids.
_PROGRAM_INFO = struct.Struct("=52xIQ")

# RFC 9669. Arithmetic is of 64 bits, memory in words of 32.
MOVE, MOVE_REGISTER, ADD, AND_REGISTER = 0xB7, 0xBF, 0x07, 0x5F
LOAD, STORE, LOAD_WIDE = 0x61, 0x63, 0x18
LOAD_BYTE, LOAD_HALF = 0x71, 0x69
IF_EQUAL, IF_UNEQUAL, IF_ANY_BIT = 0x15, 0x55, 0x45
IF_EQUAL_REGISTER, IF_UNEQUAL_REGISTER = 0x1D, 0x5D
CALL, EXIT = 0x85, 0x95

_libc = ctypes.CDLL(None, use_errno=True)


class Instruction(NamedTuple):
    """*offset* is of bytes in memory, or the label that a jump goes to."""

    code: int
    register: int = 0
    source: int = 0
    offset: int | str = 0
    number: int = 0


def table_into(register: int, table: int) -> tuple[Instruction, Instruction]:
    """Return what lets *register* stand for the table with that descriptor."""
    return Instruction(LOAD_WIDE, register, PSEUDO_MAP_FD, number=table), Instruction(0)


def assemble(lines: Iterable[Instruction | str]) -> bytes:
    """Return the program of *lines*, of which each text is the label of what follows it."""
    instructions: list[Instruction] = []
    labels: dict[str, int] = {}
    for line in lines:
        if isinstance(line, str):
            labels[line] = len(instructions)
        else:
            instructions.append(line)
    return b"".join(
        struct.pack(
            "<BBhi",
            code,
            source << 4 | register,
            labels[offset] - place - 1 if isinstance(offset, str) else offset,
            number,
        )
        for place, (code, register, source, offset, number) in enumerate(instructions)
    )


def load_classifier(program: bytes, name: str) -> int:
    """Return the descriptor of a filter for tc; *name* is for those who list programs."""
    # No helper that we call asks for the GPL.
    code, licence = ctypes.create_string_buffer(program), ctypes.create_string_buffer(b"Apache-2.0")
    head = PROG_TYPE_SCHED_CLS, len(program) // 8, *map(ctypes.addressof, (code, licence))
    return _call(PROG_LOAD, "IIQQ24x16s", *head, name.encode())


def new_table(key_bytes: int, value_bytes: int, entries_max: int, name: str) -> int:
    sizes = key_bytes, value_bytes, entries_max
    return _call(MAP_CREATE, "IIIII8x16s", MAP_TYPE_HASH, *sizes, F_NO_PREALLOC, name.encode())


def new_table_of_links(entries_max: int, name: str) -> int:
    """Its values are indexes of interfaces, in the namespace of the thread that puts them there.

    The kernel takes one out when its interface goes.
    """
    return _call(MAP_CREATE, "IIII12x16s", MAP_TYPE_DEVMAP_HASH, 4, 4, entries_max, name.encode())


def tables_of(program_id: int, count: int) -> list[int]:
    """Return the ids of the *count* tables of a program, in the order in which it names them."""
    ids = (ctypes.c_uint32 * count)()
    wanted = _PROGRAM_INFO.pack(count, ctypes.addressof(ids))
    info = ctypes.create_string_buffer(wanted, len(wanted))
    program = _call(PROG_GET_FD_BY_ID, "I", program_id)
    try:
        _call(OBJ_GET_INFO_BY_FD, "IIQ", program, len(wanted), ctypes.addressof(info))
    finally:
        os.close(program)
    return list(ids)


def open_table(table_id: int) -> int:
    return _call(MAP_GET_FD_BY_ID, "I", table_id)


def put(table: int, key: bytes, value: bytes) -> None:
    both = ctypes.create_string_buffer(key + value)
    at = ctypes.addressof(both)
    _call(MAP_UPDATE_ELEM, "I4xQQ", table, at, at + len(key))


def remove(table: int, key: bytes) -> None:
    kept = ctypes.create_string_buffer(key)
    _call(MAP_DELETE_ELEM, "I4xQ", table, ctypes.addressof(kept))


def entries(table: int, key_bytes: int, value_bytes: int, entries_max: int) -> dict[bytes, bytes]:
    """Return all that is in a table of these sizes."""
    room = entries_max + 1  # so that one call comes to the end, which it tells by ENOENT
    sizes = 8, room * key_bytes, room * value_bytes
    buffers = _, keys, values = [ctypes.create_string_buffer(size) for size in sizes]
    request = struct.pack("=8xQQQII", *map(ctypes.addressof, buffers), room, table)
    attributes = ctypes.create_string_buffer(request, ATTRIBUTES_BYTES)
    with suppress(FileNotFoundError):
        _bpf(MAP_LOOKUP_BATCH, attributes)
    (count,) = struct.unpack_from("=32xI", attributes)
    rows = zip(
        struct.iter_unpack(f"{key_bytes}s", keys.raw),
        struct.iter_unpack(f"{value_bytes}s", values.raw),
        strict=True,
    )
    return {key: value for (key,), (value,) in islice(rows, count)}


def _call(command: int, layout: str, *values: int | bytes) -> int:
    request = struct.pack(f"={layout}", *values)
    return _bpf(command, ctypes.create_string_buffer(request, ATTRIBUTES_BYTES))


def _bpf(command: int, attributes: ctypes.Array[ctypes.c_char]) -> int:
    number = SYS_BPF.get(os.uname().machine)
    if number is None or ctypes.sizeof(ctypes.c_void_p) != 8:
        raise OSError(errno.ENOSYS, "bpf: not known on this CPU architecture")
    result: int = _libc.syscall(number, command, attributes, ATTRIBUTES_BYTES)
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, f"bpf: {os.strerror(code)}")
    return result
