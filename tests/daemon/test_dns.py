"""A name server that does not answer."""

from __future__ import annotations

import socket
import threading

import pytest
import trio
import trio.testing

from swarmlet.daemon.dns import Lookups


async def test_a_crowd_that_waits_for_one_name_takes_one_thread(monkeypatch, nursery):
    asked, failed, gives_up = [], [], threading.Event()
    real = socket.getaddrinfo

    def look_up(host, port, family=0, kind=0, proto=0, flags=0):
        if flags & socket.AI_NUMERICHOST:
            return real(host, port, family, kind, proto, flags)
        asked.append(host)
        if host == b"near.test":
            return real("127.0.0.1", port, family, kind, proto, flags)
        gives_up.wait()
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    async def ask():
        with pytest.raises(socket.gaierror, match="Temporary") as raised:
            await trio.socket.getaddrinfo("far.test", 443)
        failed.append(raised.value.errno)

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    trio.socket.set_custom_hostname_resolver(Lookups(nursery))
    async with trio.open_nursery() as crowd:
        for _ in range(100):
            crowd.start_soon(ask)
        await trio.testing.wait_all_tasks_blocked()
        try:
            with trio.fail_after(30):
                found = await trio.socket.getaddrinfo("near.test", 80)
                assert await trio.to_thread.run_sync(lambda: found[0][4]) == ("127.0.0.1", 80)
        finally:
            gives_up.set()
    assert (failed, asked.count(b"far.test")) == ([socket.EAI_AGAIN] * 100, 1)
    await ask()
    assert asked.count(b"far.test") == 2
