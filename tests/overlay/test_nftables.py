"""Tables by library and by command, and what is known of them. Level 4."""

from __future__ import annotations

import errno
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace as replace_with
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from unittest.mock import Mock

import pytest

from overlay import netns, nftables
from overlay.nftables import Known, Nft, NftError
from overlay.portconflicts import Care, example
from overlay.tables import Chain, Memory
from tests.overlay.lab import run_in

pytestmark = pytest.mark.level4

FORWARD = Chain("forward", ("tcp dport 22 drop",), "type filter hook forward priority filter")
OPEN = (FORWARD, Chain("more", ("accept",)))
CLOSED = (Chain("more", ("drop",)), Chain("forward", ("jump more",), FORWARD.hook))
MEMORY = Chain(
    "memory", ("update @memory { ip saddr }",), FORWARD.hook, remembers=Memory("ipv4_addr", 600)
)
STRANGE = "add table ip swl; add chain ip swl odd; add rule ip swl odd accept"


@pytest.fixture
def space(tmp_path: Path) -> Iterator[Path]:
    path = tmp_path / "swl-nft"
    netns.run_in_thread(lambda: netns.create(path))
    yield path
    netns.remove(path)


@pytest.fixture(params=["library", "command"])
def nft(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Nft]:
    """Each way to run nft; the command is taken where there is no library."""
    if request.param == "command":
        monkeypatch.setattr(nftables, "LIBRARY", "libnothing.so.1")
    nftables.open_nft.cache_clear()
    yield nftables.open_nft()
    nftables.open_nft.cache_clear()


def in_space[T](space: Path, work: Callable[[], T]) -> T:
    return netns.run_in_netns(space, work)


def replace(space: Path, nft: Nft, chains: tuple[Chain, ...], known: Known | None = None) -> Known:
    return in_space(space, lambda: nftables.replace(nft, "ip swl", chains, known))


def verify(
    space: Path, nft: Nft, wanted: tuple[Chain, ...] | None, known: Known | None
) -> Known | None:
    return in_space(space, lambda: nftables.verify(nft, "ip swl", wanted, known))


def test_a_table_that_nobody_touched_is_known_without_a_look(space: Path, nft: Nft) -> None:
    known = replace(space, nft, OPEN)
    assert verify(space, nft, OPEN, known) is known
    assert "jump more" not in run_in(space, "nft", "list", "table", "ip", "swl")
    known = replace(space, nft, CLOSED, known)
    assert verify(space, nft, CLOSED, known) is known
    assert "jump more" in run_in(space, "nft", "list", "table", "ip", "swl")


def test_a_table_is_recognised_by_a_daemon_that_did_not_make_it(space: Path, nft: Nft) -> None:
    replace(space, nft, OPEN)
    found = verify(space, nft, OPEN, None)
    assert found is not None
    assert (found.chains, found.ours) == (OPEN, True)
    other = verify(space, nft, CLOSED, None)
    assert other is not None
    assert other.ours is False


def test_rules_of_others_do_not_make_ours_unknown(space: Path, nft: Nft) -> None:
    known = replace(space, nft, OPEN)
    run_in(space, "nft", "add table ip other")
    found = verify(space, nft, OPEN, known)
    assert found is not None
    assert (found.chains, found.ours) == (OPEN, True)
    assert found.generation != known.generation


def test_what_rules_remember_is_the_kernel_s_and_stays_when_they_change(
    space: Path, nft: Nft
) -> None:
    remembering = replace_with(MEMORY, rules=("ip saddr @memory drop",))
    known = replace(space, nft, (MEMORY, *OPEN))
    run_in(space, "nft", "add element ip swl memory { 192.0.2.1, 192.0.2.2 }")
    found = verify(space, nft, (MEMORY, *OPEN), known)
    assert found is not None
    assert found.ours
    known = replace(space, nft, (remembering, *OPEN), found)
    assert "192.0.2.2" in run_in(space, "nft", "list", "set", "ip", "swl", "memory")
    replace(space, nft, OPEN, known)
    assert "memory" not in run_in(space, "nft", "list", "ruleset")
    found = verify(space, nft, OPEN, None)
    assert found is not None
    assert found.ours
    replace(space, nft, (*OPEN, MEMORY), found)
    assert "memory" in run_in(space, "nft", "list", "sets")


@pytest.mark.parametrize(
    "change",
    [
        "flush chain ip swl forward",
        "add rule ip swl more drop",
        "add chain ip swl extra",
        "add set ip swl extra { type ipv4_addr; }",
        "delete table ip swl; " + STRANGE,
    ],
)
def test_a_change_by_somebody_shows_and_is_put_right(space: Path, nft: Nft, change: str) -> None:
    known = replace(space, nft, OPEN)
    before = run_in(space, "nft", "list", "ruleset")
    run_in(space, "nft", change)
    found = verify(space, nft, OPEN, known)
    assert found is not None
    assert found.ours is False
    again = replace(space, nft, OPEN, found)
    assert run_in(space, "nft", "list", "ruleset") == before
    assert verify(space, nft, OPEN, again) is again


def test_what_a_machine_does_not_know_is_found_out_beforehand(nft: Nft) -> None:
    assert nftables.takes(nft, example(Care.SAME_PORTS))
    assert not nftables.takes(nft, (Chain("more", ("ct strange set 1",)),))


def test_a_table_that_is_gone_is_gone(space: Path, nft: Nft) -> None:
    known = replace(space, nft, OPEN)
    in_space(space, lambda: nftables.remove(nft, "ip swl"))
    assert verify(space, nft, OPEN, known) is None
    in_space(space, lambda: nftables.remove(nft, "ip swl"))
    assert run_in(space, "nft", "list", "ruleset") == ""


def test_a_rule_that_nft_does_not_take_leaves_the_table_as_it_was(space: Path, nft: Nft) -> None:
    known = replace(space, nft, OPEN)
    before = run_in(space, "nft", "list", "ruleset")
    with pytest.raises(NftError, match="syntax error"):
        replace(space, nft, (Chain("more", ("nonsense",)),), known)
    assert run_in(space, "nft", "list", "ruleset") == before


def test_without_library_and_command_the_reason_says_what_to_install(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(nftables, "LIBRARY", "libnothing.so.1")
    monkeypatch.setattr(nftables, "_find_command", lambda: None)
    nftables.open_nft.cache_clear()
    with pytest.raises(NftError, match="apt install nftables") as caught:
        nftables.open_nft()
    assert caught.value.errno == errno.ENOENT


MANY_DESCRIPTORS = """
import os, resource, sys
from overlay import netns, nftables
from overlay.tables import Chain

resource.setrlimit(resource.RLIMIT_NOFILE, (4096, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
while os.open("/dev/null", os.O_RDONLY) < 2000:
    pass

def change():
    netns.enter_new()
    nft = nftables.open_nft()
    known = None
    for number in range(250):  # more than the low numbers that are kept
        chains = (Chain("forward", (f"tcp dport {number} drop",)),)
        known = nftables.replace(nft, "ip swl", chains, known)
    return nftables.read(nft, "ip swl")

print(netns.run_in_thread(change))
"""


def test_a_process_with_many_descriptors_changes_rules_and_lives() -> None:
    """libnftables ends a process in which its socket gets a number beyond 1,023."""
    done = subprocess.run(
        [sys.executable, "-c", MANY_DESCRIPTORS], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert "tcp dport 249 drop" in done.stdout


def test_nobody_waits_for_the_library_to_close_its_socket() -> None:
    """The kernel takes 12 ms for that, which would be for each sandbox."""
    answered, closed = threading.Event(), threading.Event()
    library = Mock(nft_run_cmd_from_buffer=Mock(return_value=0))
    library.nft_ctx_free.side_effect = lambda _: closed.set() if answered.wait(10) else None
    nftables._Library(library)("list ruleset")
    answered.set()
    assert closed.wait(10)


@pytest.mark.parametrize("bound", ["TRIM_BYTES_MIN", "TRIM_SECONDS_MIN"])
def test_memory_is_given_back_after_a_large_or_long_call(bound: str, monkeypatch) -> None:
    library = Mock(nft_run_cmd_from_buffer=Mock(return_value=0))
    trims = SimpleQueue[bool]()
    monkeypatch.setattr(nftables, bound, 0)
    monkeypatch.setattr(nftables, "_trim", lambda: trims.put(library.nft_ctx_free.called))
    nftables._Library(library)("list ruleset")
    assert trims.get(timeout=10), "the context is freed first"


def test_how_full_a_set_is_makes_no_other_table() -> None:
    listing = "table ip swl {\n\tset a {\n\t\tsize 120%s\n\t\tflags dynamic%s\n\t}\n}\n"
    empty, used = listing % ("", ""), listing % ("\t# count 1", "\n\t\telements = { 10.0.0.1 }")
    assert nftables.read(Mock(return_value=used), "ip swl") == nftables.read(
        Mock(return_value=empty), "ip swl"
    )


def test_maps_change_without_the_commands_that_read_block_lists(space: Path, nft: Nft) -> None:
    known, heard = replace(space, nft, OPEN), Mock(wraps=nft)
    for members in ("12", "123", "34", "", "5"):
        verdicts = tuple((f"10.0.0.{n}", f"goto to-{n}") for n in members)
        targets = (Chain(f"to-{n}", ("accept",)) for n in members)
        chains = *OPEN, *targets, Chain("peers", ("ip saddr vmap @peers",), verdicts=verdicts)
        change = partial(nftables.replace, heard, "ip swl", chains, known, refill=True)
        known = in_space(space, change)
        assert " element " not in heard.call_args.args[0]
        assert "delete table" not in heard.call_args.args[0]
        found = verify(space, nft, chains, None)
        assert found is not None
        assert found.ours


@pytest.mark.parametrize("refill", [False, True])
def test_sets_of_interfaces_change_without_their_rules(space: Path, nft: Nft, refill: bool) -> None:
    rules = Chain("forward", ("iifname @links drop", "oifname vmap @ways"), FORWARD.hook)
    known, heard = replace(space, nft, OPEN), Mock(wraps=nft)
    for step, members in enumerate(("ab", "abc", "dc", "", "e")):
        links = tuple(f'"br-{name}"' for name in members)
        ways = Chain("ways", (), verdicts=tuple((link, "drop") for link in links), by_link=True)
        chains = rules, Chain("links", (), links=links), ways
        change = partial(nftables.replace, heard, "ip swl", chains, known, refill=refill)
        known = in_space(space, change)
        assert "delete table" not in heard.call_args.args[0]
        assert ("add rule" in heard.call_args.args[0]) == (step == 0)
        found = verify(space, nft, chains, None)
        assert found is not None
        assert found.ours
    replace(space, nft, OPEN, known)
    assert "links" not in run_in(space, "nft", "list", "ruleset")


def test_a_table_is_recognised_in_whatever_order_its_maps_came(space: Path, nft: Nft) -> None:
    first, second = (Chain(name, (), verdicts=(("10.0.0.1", "drop"),)) for name in ("one", "two"))
    replace(space, nft, (first, second), replace(space, nft, (second,)))
    found = verify(space, nft, (first, second), None)
    assert found is not None
    assert found.ours
