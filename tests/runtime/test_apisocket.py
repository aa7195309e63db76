"""The socket of the API stays the same for those who have it mounted."""

from __future__ import annotations

import os
import socket

import pytest

from swarmlet.daemon.daemon import lasting_listener
from swarmlet.runtime import client, table
from tests.runtime.lab import Lab

pytestmark = pytest.mark.level4


def connected(mounted: int) -> socket.socket:
    """By the file and not by its name, as a container has it."""
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(60)
    sock.connect(f"/proc/self/fd/{mounted}")
    return sock


async def test_it_turns_clients_away_between_daemons_and_lasts_through_an_upgrade(
    lab: Lab, tmp_path, monkeypatch
):
    path = tmp_path / "s"
    path.mkdir()  # as `run -v` has left it
    (tmp_path / "s.resting").mkdir()  # and as a daemon has moved such a one
    async with lab.supervisor() as first, lasting_listener(path, first.table.deposit):
        mounted = os.open(path, os.O_PATH)
    try:
        assert not path.exists()
        with connected(mounted) as early:
            assert early.recv(1) == b""

        async def greet_once(connection, rescue):
            monkeypatch.setattr(table, "greet", client.greet)
            with monkeypatch.context() as newer:
                newer.setattr(client, "VERSION", client.VERSION + 1)
                return await client.greet(connection, rescue)

        monkeypatch.setattr(table, "greet", greet_once)
        for _ in range(2):
            async with lab.supervisor() as later:
                assert later.table.zygote_pid != first.table.zygote_pid
                async with lasting_listener(path, later.table.deposit) as listener:
                    assert path.stat().st_ino == os.fstat(mounted).st_ino
                    with connected(mounted):
                        await (await listener.accept()).aclose()
    finally:
        os.close(mounted)


async def test_a_second_daemon_does_not_take_it(lab: Lab, tmp_path):
    path = tmp_path / "s"
    async with lab.supervisor() as first, lasting_listener(path, first.table.deposit):
        async with lab.supervisor() as second:
            with pytest.raises(OSError, match="another daemon serves"):
                async with lasting_listener(path, second.table.deposit):
                    pass
        await first.table.deposit.names()  # the zygote has seen the second one go
        assert path.is_socket()


async def test_other_descriptors_last_through_an_upgrade_too(lab: Lab, monkeypatch):
    reader, writer = os.pipe2(os.O_NONBLOCK)
    async with lab.supervisor() as first:
        await first.table.deposit.keep_files("pipe", [writer])
        assert not await first.table.deposit.names()  # the resolver removes those that it sees
    os.close(writer)

    async def greet_once(connection, rescue):
        monkeypatch.setattr(table, "greet", client.greet)
        with monkeypatch.context() as newer:
            newer.setattr(client, "VERSION", client.VERSION + 1)
            return await client.greet(connection, rescue)

    monkeypatch.setattr(table, "greet", greet_once)
    async with lab.supervisor() as second:
        assert second.table.zygote_pid != first.table.zygote_pid
    os.close(*second.table.deposit.files["pipe"])
    async with lab.supervisor() as third:
        os.write(third.table.deposit.files["pipe"][0], b"x")
        await third.table.deposit.keep_files("pipe", [])
    assert [os.read(reader, 1), os.read(reader, 1)] == [b"x", b""]
    os.close(reader)
