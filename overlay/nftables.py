"""nft tables: changed in one transaction, and compared by the kernel's own listing.

Sync; works in the namespace of the calling thread. libnftables by ctypes (0.3 ms a
transaction), or the nft command where the library is missing (17 ms).

How a table is compared: as long as the namespace's ruleset is of the generation that our last
transaction made, nothing has changed. If another program changed rules (perhaps its own), or the
daemon is a new one, the table is listed. nft lists it in words of its own, which differ from
version to version, so what it should list is found by loading the same chains in a namespace that
is made for the purpose.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Protocol, TypeAlias

from overlay import contacts, modules, netns, tables
from overlay.fdthread import apart, own_descriptors
from overlay.rtnetlink import NETFILTER, Message, NetlinkSocket, attributes, listed, string, text
from overlay.tables import Chain

LIBRARY = "libnftables.so.1"
# nftables/libnftables.h: no counters in listings, but the rules' numbers.
NFT_CTX_OUTPUT_STATELESS, NFT_CTX_OUTPUT_HANDLE = 1 << 2, 1 << 3
# linux/netfilter/nfnetlink.h, nf_tables.h
NFT_MSG_GETTABLE, NFT_MSG_GETGEN = (10 << 8) | 1, (10 << 8) | 16
NFT_MSG_GETSETELEM = (10 << 8) | 13
NFTA_GEN_ID = NFTA_TABLE_NAME = NFTA_SET_ELEM_KEY = NFTA_DATA_VALUE = 1
NFTA_SET_ELEM_LIST_TABLE, NFTA_SET_ELEM_LIST_SET, NFTA_SET_ELEM_LIST_ELEMENTS = 1, 2, 3
NFPROTO = {"ip": 2, "ip6": 10}
#: The tables of iptables-legacy in the thread's namespace; no file where it was never used.
LEGACY_TABLES = (
    Path("/proc/thread-self/net/ip_tables_names"),
    Path("/proc/thread-self/net/ip6_tables_names"),
)
_NFGENMSG = bytes(4)
_BLOCK = re.compile(r"\n\t(?=(?:chain|map|set) )")
_ADDED = re.compile(r"(flags dynamic[^{}]*?)\n\t\telements = \{[^{}]*\}")
#: Newer versions of nft say how full a set is.
_COUNT = re.compile(r"\t# count \d+")
GENERATIONS = 1 << 32
#: No generation: look.
NEVER = -1

#: libnftables leaves this much garbage behind only after a large table; then the C library is
#: asked to give it back (30 MB after 400 KB of text, measured).
TRIM_BYTES_MIN = 64_000
#: And after a call that took this long: to list one chain, it reads the block lists of its table.
TRIM_SECONDS_MIN = 0.1
COMMAND_SECONDS_MAX = 30
#: nft repeats the whole line that it refuses, which may be a map of a thousand elements.
REASON_LENGTH_MAX = 300

#: What the kernel lists for a table of these chains.
Tried: TypeAlias = dict[tuple[str, tuple[Chain, ...]], str | None]


class NftError(OSError):
    """nft refused; the text is its own."""


class Nft(Protocol):
    """Runs nft commands in the namespace of the calling thread and returns what they print.

    With *handles* a listing has the numbers by which rules are deleted.
    """

    def __call__(self, commands: str, *, handles: bool = False) -> str: ...


@dataclass(frozen=True, slots=True)
class Known:
    """What a table is, as of a generation. *listing* is the kernel's, once it was needed.

    One that is not *ours* was changed by another program: *chains* only says that it differs.
    *unnoted* are the packed addresses of flows that are older than its notes (contacts.py); None
    while they are not known.
    """

    chains: tuple[Chain, ...]
    generation: int
    listing: str | None = None
    ours: bool = True
    unnoted: frozenset[bytes] | None = None


@apart
def replace(
    nft: Nft, table: str, chains: tuple[Chain, ...], known: Known | None, *, refill: bool = False
) -> Known:
    """Make *table* of *chains*; *known* is what it was by the last verify().

    *refill* is for a namespace with tables of others: see tables.difference().

    Raises:
        NftError: nft does not understand a rule, or the kernel lacks something it needs.
            The table is as it was.
    """
    before = generation()
    commands = unnoted = None
    if known and known.ours and known.generation == before:
        commands = tables.difference(table, known.chains, chains, refill=refill)
        if commands and contacts.chain_in(known.chains) == contacts.chain_in(chains):
            unnoted = known.unnoted
    commands = commands or tables.whole(table, chains)
    nft(commands)
    after = generation()
    # Another number than the next one: another program changed rules as well, perhaps ours.
    alone = after == (before + 1) % GENERATIONS
    return Known(chains, after if alone else NEVER, unnoted=unnoted)


def remove(nft: Nft, table: str) -> None:
    """Delete *table*; no error if there is none."""
    nft(f"add table {table}\ndelete table {table}\n")


def has_others(own: str) -> bool:
    """Whether there are tables of another name than *own*, or any of iptables-legacy."""
    with NetlinkSocket(NETFILTER) as sock:
        found = [
            attributes(body[len(_NFGENMSG) :]) for body in sock.dump(NFT_MSG_GETTABLE, _NFGENMSG)
        ]
    if any(string(table.get(NFTA_TABLE_NAME)) != own for table in found):
        return True
    return has_legacy_tables()


def elements(table: str, name: str) -> set[bytes]:
    """Return the keys in the set *name*, as the kernel has them. Raises OSError."""
    family, own = table.split()
    request = bytes([NFPROTO[family]]) + _NFGENMSG[1:]
    request += text(NFTA_SET_ELEM_LIST_TABLE, own) + text(NFTA_SET_ELEM_LIST_SET, name)
    with NetlinkSocket(NETFILTER) as sock:
        answers = sock.dump(NFT_MSG_GETSETELEM, request)
    return {
        attributes(attributes(element)[NFTA_SET_ELEM_KEY])[NFTA_DATA_VALUE]
        for body in answers
        for _, element in listed(attributes(body[len(_NFGENMSG) :])[NFTA_SET_ELEM_LIST_ELEMENTS])
    }


def has_legacy_tables() -> bool:
    return any(path.exists() and path.read_text() for path in LEGACY_TABLES)


def read(nft: Nft, table: str) -> str | None:
    """Return the kernel's listing of *table*, None if there is none.

    Chains and sets are put in order: the kernel lists them by age. What rules added is left out.
    """
    try:
        listing = _ADDED.sub(r"\1", _COUNT.sub("", nft(f"list table {table}\n")))
        body = listing.partition("{")[2].rpartition("}")[0]
        return "\n".join(sorted(block.strip() for block in _BLOCK.split(f"\n{body}")))
    except NftError as exc:
        if exc.errno == errno.ENOENT:
            return None
        raise


@apart
def verify(
    nft: Nft,
    table: str,
    wanted: tuple[Chain, ...] | None,
    known: Known | None,
    tried: Tried | None = None,
) -> Known | None:
    """Return what the kernel has as *table* now, None if there is no such table.

    *known* is the result of the call before, or of replace(). *tried* is filled, for the tables of
    other namespaces: most are alike.
    """
    now = generation()
    if known and known.generation == now:
        return known
    listing = read(nft, table)
    if listing is None:
        return None
    if known and known.listing == listing:
        return Known(known.chains, now, listing)
    tried = {} if tried is None else tried
    for chains in (known.chains if known and known.ours else None, wanted):
        if chains is None:
            continue
        expected = tried[table, chains] = tried.get((table, chains)) or _try(nft, table, chains)
        if expected == listing:
            return Known(chains, now, expected)  # one text for all that are alike
    return Known((Chain("unknown", (listing,)),), now, listing, ours=False)


def takes(nft: Nft, chains: tuple[Chain, ...], family: str = "ip") -> bool:
    """Whether this machine's nft and kernel know all that *chains* need."""
    return _try(nft, f"{family} example", chains) is not None


def _try(nft: Nft, table: str, chains: tuple[Chain, ...]) -> str | None:
    """Load *chains* in a new namespace, and return the listing; None if they are refused."""

    def load() -> str | None:
        netns.enter_new()
        nft(tables.whole(table, chains))
        return read(nft, table)

    try:
        return netns.run_in_thread(load)
    except NftError:
        return None


@apart
def generation() -> int:
    """Return the number of the namespace's ruleset: another after every transaction."""
    sock = own_descriptors().later.enter_context(NetlinkSocket(NETFILTER))
    answer = sock.ask(Message(NFT_MSG_GETGEN, 0, _NFGENMSG))
    return int.from_bytes(attributes(answer[len(_NFGENMSG) :])[NFTA_GEN_ID], "big")


@cache
def open_nft() -> Nft:
    """Return the way to run nft on this machine.

    Raises:
        NftError: the kernel has no nftables, or there is neither the library nor the command.
    """
    # libnftables ends the whole process where the kernel has no nftables.
    try:
        generation()
    except OSError as exc:
        why = modules.reason() or exc.strerror
        raise NftError(exc.errno, f"the kernel does not let us use nftables: {why}") from None
    with suppress(OSError):
        return _Library(ctypes.CDLL(LIBRARY))
    if command := _find_command():
        return _Command(command)
    raise NftError(
        errno.ENOENT, f"neither {LIBRARY} nor the nft command is there: apt install nftables"
    )


class _Library:
    """libnftables(3). A context for each call, because it belongs to the thread's namespace.

    Apart, because it waits by select(2).
    """

    def __init__(self, library: ctypes.CDLL) -> None:
        self._library = library
        self._lock = threading.Lock()  # it makes no promise about threads
        library.nft_ctx_new.restype = ctypes.c_void_p
        library.nft_ctx_new.argtypes = [ctypes.c_uint32]
        for name in ("nft_ctx_buffer_output", "nft_ctx_buffer_error", "nft_ctx_free"):
            getattr(library, name).argtypes = [ctypes.c_void_p]
        library.nft_ctx_output_set_flags.argtypes = [ctypes.c_void_p, ctypes.c_uint]
        library.nft_run_cmd_from_buffer.argtypes = [ctypes.c_void_p, ctypes.c_char_p]
        for name in ("nft_ctx_get_output_buffer", "nft_ctx_get_error_buffer"):
            getattr(library, name).argtypes = [ctypes.c_void_p]
            getattr(library, name).restype = ctypes.c_char_p

    @apart
    def __call__(self, commands: str, *, handles: bool = False) -> str:
        own = own_descriptors()
        own.give_low()
        context = self._library.nft_ctx_new(0)
        if not context:
            raise NftError(errno.ENOMEM, "libnftables gave no context")
        at_last = own.later.enter_context(ExitStack())
        own.later.callback(self._library.nft_ctx_free, context)
        self._library.nft_ctx_buffer_output(context)
        self._library.nft_ctx_buffer_error(context)
        flags = NFT_CTX_OUTPUT_STATELESS | (NFT_CTX_OUTPUT_HANDLE if handles else 0)
        self._library.nft_ctx_output_set_flags(context, flags)
        began = time.thread_time()
        with self._lock:
            failed = self._library.nft_run_cmd_from_buffer(context, commands.encode())
        if len(commands) >= TRIM_BYTES_MIN or time.thread_time() - began >= TRIM_SECONDS_MIN:
            at_last.callback(_trim)  # once the context is freed
        if failed:
            raise _refusal(self._library.nft_ctx_get_error_buffer(context).decode())
        output: bytes = self._library.nft_ctx_get_output_buffer(context)
        return output.decode()


class _Command:
    """nft(8). The child is born in the thread's namespace."""

    def __init__(self, path: str) -> None:
        self._path = path

    def __call__(self, commands: str, *, handles: bool = False) -> str:
        with subprocess.Popen(
            [self._path, *(["-a"] if handles else []), "-s", "-f", "-"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        ) as process:
            try:
                output, said = process.communicate(commands, timeout=COMMAND_SECONDS_MAX)
            except subprocess.TimeoutExpired:
                process.kill()
                raise NftError(errno.ETIMEDOUT, f"{self._path} did not end") from None
        if process.returncode:
            raise _refusal(said)
        return output


def _refusal(said: str) -> NftError:
    missing = os.strerror(errno.ENOENT) in said
    reason = said.strip()[:REASON_LENGTH_MAX] or "nft failed"
    return NftError(errno.ENOENT if missing else errno.EINVAL, reason)


def _find_command() -> str | None:
    folders = [*os.get_exec_path(), "/usr/sbin", "/sbin"]
    paths = (os.path.join(folder, "nft") for folder in folders)
    return next((path for path in paths if os.access(path, os.X_OK)), None)


def _trim() -> None:
    trim: Callable[[int], int] | None = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim:  # glibc has it, musl does not
        trim(0)
