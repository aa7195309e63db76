"""Who creates a container is told if its log's server is away."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest
import trio

from swarmlet.api.containers import logservers
from swarmlet.engine.records import ContainerConfig


async def notices(driver: str, address: str, **more: str) -> str:
    options = {f"{driver}-{name}": value for name, value in {"address": address, **more}.items()}
    config = ContainerConfig(image="busybox", log_driver=driver, log_options=options)
    return "".join(await logservers.server_notices(config))


@pytest.fixture(autouse=True)
def time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logservers, "ANSWER_SECONDS", 30)


@pytest.mark.parametrize("driver", ["syslog", "gelf", "fluentd"])
async def test_a_server_is_named_until_it_listens(driver: str) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        place = f"localhost:{server.getsockname()[1]}"
        said = await notices(driver, f"tcp://{place}")
        assert f"{place} cannot be reached now (connection refused)" in said
        if driver == "fluentd":
            assert not await notices(driver, place, **{"async": "true"})
        else:
            assert not await notices(driver, f"udp://{place}")
        server.listen()
        assert not await notices(driver, f"tcp://{place}")


async def test_a_socket_is_named_until_it_is_there(tmp_path: Path) -> None:
    assert "no such file" in await notices("syslog", f"unix://{tmp_path}/log")
    (tmp_path / "log").touch()
    assert not await notices("syslog", f"unix://{tmp_path}/log")


async def test_a_silent_server_is_not_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    async def knock(host: str, port: int) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(logservers, "ANSWER_SECONDS", 0.01)
    monkeypatch.setattr(logservers, "_knock", knock)
    assert "(no answer in 0.01 s)" in await notices("gelf", "tcp://127.0.0.1:12201")
