"""The keys of encrypted networks: each node makes its own, and changes them without a gap."""

from __future__ import annotations

import errno
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import ip_address
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from overlay.naming import Naming
from overlay.tunnel import Peer
from swarmlet.cluster.session import NodeView
from swarmlet.model import NodeId
from swarmlet.network import encryption
from swarmlet.network.encryption import KEYS_FILE, LOOK, Encryption, Wanted
from swarmlet.network.tunnelkeys import (
    SETTLED,
    Listed,
    TunnelKey,
    TunnelKeys,
    advance,
    devices,
    peers,
    tunnels,
)
from swarmlet.util.recordfile import write_record


def new_key(number: int) -> TunnelKey:
    return TunnelKey(number=number, private=f"private{number}", public=f"public{number}")


def node(id_: str, address: str, *keys: str) -> NodeView:
    return NodeView(id=NodeId(id_), name=id_, address=address, port=7947, tunnel_keys=keys)


def step(keys, epoch, now, make):
    """With managers that have always passed on everything."""
    return advance(keys, epoch, now, make, Listed(keys.public if keys else ()))


def test_others_learn_of_a_key_before_it_is_used_and_use_it_before_the_old_one_goes() -> None:
    def told(keys: TunnelKeys) -> list[str]:
        return [text[0] for text in keys.public]

    keys = step(None, 1, 0.0, new_key)
    assert told(keys) == ["0"]
    assert step(keys, 1, 9e9, new_key) is keys, "only gossip's next key brings another"
    keys = step(keys, 2, 100.0, new_key)
    assert told(keys) == ["0", "1"]
    assert step(keys, 3, 100.0 + SETTLED - 1, new_key) is keys
    keys = step(keys, 3, 100.0 + SETTLED, new_key)
    assert told(keys) == ["1", "0"]
    keys = step(keys, 3, 100.0 + 2 * SETTLED, new_key)
    assert told(keys) == ["1"]
    assert told(step(keys, 3, 9e9, new_key)) == ["1", "0"], "3 came while 2 was under way"


def test_a_clock_that_was_set_back_does_not_stop_it() -> None:
    keys = step(step(None, 1, 0.0, new_key), 2, 9e9, new_key)
    assert step(keys, 2, 5.0, new_key).is_used


def test_each_key_is_a_device_and_a_peer_with_the_same_port_and_address() -> None:
    keys = step(step(None, 1, 0.0, new_key), 2, 0.0, new_key)
    mine = devices(keys, ip_address("10.0.0.5"), 7947, "wg")
    nodes = [node("a", "10.0.0.5", *keys.public), node("b", "10.0.0.6")]
    theirs = peers(nodes, NodeId("b"), ip_address("10.0.0.6"))
    assert [(d.port, d.address) for d in mine] == [(p.port, p.address) for p in theirs]
    assert [p.port for p in theirs] == [7948, 7949]
    assert peers(nodes, NodeId("a"), ip_address("10.0.0.5")) == ()
    assert tunnels(nodes, {NodeId("a"): ip_address("10.0.0.5")}) == {
        ip_address("10.0.0.5"): ip_address(mine[0].address)
    }


def test_a_key_that_two_nodes_name_is_the_first_ones() -> None:
    nodes = [node("a", "10.0.0.5", "0:k"), node("b", "10.0.0.6", "0:k")]
    (peer,) = peers(nodes, NodeId("c"), ip_address("10.0.0.7"))
    assert peer.endpoint == "10.0.0.5"


WANTED = Wanted(address=ip_address("10.0.0.5"), port=7947, mtu_bytes=1500, peers=())


class Host:
    """A daemon's encryption, with a kernel in memory and Trio's clock for that on the wall."""

    def __init__(self, folder):
        self.has_manager = True
        self.folder = folder
        self.links = {}  # their private keys
        self.sends_by = ""
        self.reviews = 0
        self.again = []  # the keys of peers that were greeted again
        self.told = []  # the numbers of the keys, each time that other nodes are told of them

    async def make_tunnel(self, tunnel):
        self.links |= {device.link: device.private_key for device in tunnel.devices}
        self.links = {link: key for link, key in self.links.items() if link not in tunnel.gone}
        self.sends_by = tunnel.devices[0].link
        self.again += tunnel.again
        self.reviews += tunnel.review
        return ""

    def is_made(self, tunnel):
        return all(device.link in self.links for device in tunnel.devices)

    @asynccontextmanager
    async def daemon(self, epoch):
        def changed():
            self.told.append("".join(key[0] for key in made.public_keys))
            if self.has_manager:
                made.want(WANTED, self.epoch, made.public_keys)

        made = Encryption(self.folder, self.folder, changed)
        self.epoch = epoch
        made.want(WANTED, epoch, ())
        async with trio.open_nursery() as nursery:
            nursery.start_soon(made.run)
            await trio.sleep(LOOK)
            yield made
            nursery.cancel_scope.cancel()


@pytest.fixture
def host(tmp_path, monkeypatch):
    async def at_once(function, *arguments):
        return function(*arguments)  # the clock would not wait for a thread

    made = Host(tmp_path)
    monkeypatch.setattr(trio.to_thread, "run_sync", at_once)
    monkeypatch.setattr(encryption, "time", SimpleNamespace(time=trio.current_time))
    monkeypatch.setattr(encryption, "can_encrypt", lambda: True)
    monkeypatch.setattr(encryption, "make_tunnel", made.make_tunnel)
    monkeypatch.setattr(encryption, "is_made", made.is_made)
    return made


async def test_the_daemon_changes_its_key_and_its_device_with_the_key_of_gossip(
    host, autojump_clock
):
    old, new = (f"{Naming().tunnel_link}{number}" for number in (0, 1))
    async with host.daemon(epoch=1) as daemon:
        assert (list(host.links), daemon.fault) == ([old], "")
        host.epoch = 2
        daemon.want(WANTED, 2, daemon.public_keys)
        await trio.sleep(2 * LOOK)
        for links, sends_by in (([old, new], old), ([old, new], new), ([new], new)):
            assert (list(host.links), host.sends_by) == (links, sends_by)
            await trio.sleep(SETTLED)
    assert host.told == ["0", "01", "10", "1"]


async def test_the_key_that_others_send_to_stays_while_no_manager_tells_them(host, autojump_clock):
    async with host.daemon(epoch=1) as daemon:
        host.epoch, host.has_manager = 2, False
        daemon.want(WANTED, 2, daemon.public_keys)
        await trio.sleep(10 * SETTLED)
        assert host.told == ["0", "01"]
        daemon.want(WANTED, 2, daemon.public_keys)
        await trio.sleep(SETTLED - LOOK)
        assert host.told == ["0", "01"], "the others may not have heard yet"
        await trio.sleep(10 * SETTLED)
        assert host.told == ["0", "01", "10"]


async def test_one_of_two_hosts_that_are_new_to_each_other_greets_again(host, autojump_clock):
    def peer(key, address):
        return Peer(key=key, endpoint=address, port=7948, address=address)

    found = peer("below", "10.0.0.4"), peer("above", "10.0.0.6")
    async with host.daemon(epoch=1) as daemon:
        for peers_now in (found, (*found, peer("its next key", "10.0.0.6"))):
            daemon.want(replace(WANTED, peers=peers_now), 1, daemon.public_keys)
            await trio.sleep(3 * LOOK)
            assert host.again == ["above"]


async def test_a_lost_device_is_made_again_and_keys_outlive_the_daemon(host, autojump_clock):
    async with host.daemon(epoch=1) as daemon:
        keys, links = daemon.public_keys, host.links
        host.links = {}
        await trio.sleep(2 * LOOK)
        assert host.links == links
    host.links = {}
    async with host.daemon(epoch=1) as daemon:
        assert (daemon.public_keys, host.links) == (keys, links)


async def test_a_host_that_has_left_its_swarm_has_no_keys_until_it_is_in_another(
    host, autojump_clock
):
    async with host.daemon(epoch=5) as daemon:
        host.has_manager = False
        await daemon.forget()
        await trio.sleep(2 * LOOK)
        assert (daemon.public_keys, list(host.folder.iterdir())) == ((), [])


def test_keys_go_on_changing_in_a_swarm_that_was_restored_from_an_old_backup():
    keys = step(None, 5, 0.0, new_key)
    assert len(step(keys, 3, 100.0, new_key).keys) == 2


@pytest.mark.parametrize("name", [KEYS_FILE, f"{KEYS_FILE}/in-a-folder"])
async def test_damaged_keys_are_replaced(host, autojump_clock, name):
    (host.folder / name).parent.mkdir(exist_ok=True)
    (host.folder / name).write_bytes(bytes(100))
    async with host.daemon(epoch=1) as daemon:
        assert (host.told, daemon.fault) == (["0"], "")


async def test_a_full_disk_is_named_as_the_reason_until_there_is_room(
    host, monkeypatch, autojump_clock
):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(encryption, "write_record", full)
    async with host.daemon(epoch=1) as daemon:
        assert "No space left on device" in daemon.fault
        monkeypatch.setattr(encryption, "write_record", write_record)
        await trio.sleep(2 * LOOK)
        assert daemon.fault == ""


async def test_a_tunnel_with_peers_is_reviewed_every_few_minutes(host, autojump_clock):
    least, most = encryption.REVIEW
    peer = Peer(key="k", endpoint="10.0.0.6", port=7948, address="10.0.0.6")
    async with host.daemon(epoch=1) as daemon:
        await trio.sleep(2 * most)
        daemon.want(replace(WANTED, peers=(peer,)), 1, daemon.public_keys)
        await trio.sleep(least - LOOK)
        assert host.reviews == 0
        await trio.sleep(most - least + 3 * LOOK)
        assert host.reviews == 1


async def test_the_old_key_stays_while_the_new_one_has_no_device(
    host, monkeypatch, autojump_clock, caplog
):
    async with host.daemon(epoch=1) as daemon:
        monkeypatch.setattr(encryption, "make_tunnel", AsyncMock(return_value="7949 is in use"))
        host.epoch = 2
        daemon.want(WANTED, 2, daemon.public_keys)
        await trio.sleep(5 * SETTLED)
        assert host.told == ["0", "01"]
        assert caplog.text.count("7949 is in use") == 1
        monkeypatch.setattr(encryption, "make_tunnel", host.make_tunnel)
        await trio.sleep(3 * SETTLED)
        assert (host.told[-1], daemon.fault) == ("1", "")


@pytest.mark.parametrize("steps", [0, 1, 2])
async def test_a_full_disk_only_delays_a_change_of_keys(host, monkeypatch, autojump_clock, steps):
    async with host.daemon(epoch=1) as daemon:
        host.epoch = 2
        daemon.want(WANTED, 2, daemon.public_keys)
        if steps:
            await trio.sleep((steps - 0.5) * SETTLED)
        monkeypatch.setattr(encryption, "write_record", Mock(side_effect=OSError("disk is full")))
        await trio.sleep(3 * SETTLED)
        assert (len(host.told), daemon.fault) == (1 + steps, "")
        monkeypatch.setattr(encryption, "write_record", write_record)
        await trio.sleep(3 * SETTLED)
    assert host.told == ["0", "01", "10", "1"]
