"""Odd values in the fields of services, on a real daemon, beside a service that must not notice.

A few in a usual run; SWARMLET_LONG tries hundreds, which takes a quarter of an hour. What the
managers and the API do with such values is tried without a daemon in tests/specs.
"""

from __future__ import annotations

import json
import random

import pytest
import trio

from swarmlet.api.convert.service import read_service_spec
from tests.e2e.cluster import swarm
from tests.lab import Host, eventually
from tests.seeds import IS_LONG, fresh
from tests.specs.documents import SERVICE
from tests.specs.odd import completed, mutations

pytestmark = pytest.mark.level5

#: How many services the daemon is to take. Those that it refuses do not count.
COUNT = 4
#: Seconds that tasks have to fail, or to run, before their service is removed.
LIFE = 0.5


def base() -> dict[str, object]:
    """A service with most fields that touches nothing of the host it runs on."""
    document = json.loads(json.dumps(SERVICE))
    task, container = document["TaskTemplate"], document["TaskTemplate"]["ContainerSpec"]
    container |= {"Image": "busybox", "Mounts": container["Mounts"][1:], "Args": ["-c", "sleep 9"]}
    for name in ("Secrets", "Configs"):
        del container[name]
    del task["Networks"], document["Swarmlet"]["Landlock"]
    completed_document: dict[str, object] = completed(document, read_service_spec)
    # Ten thousand tasks are one too many for a test, and a runtime is a program of the host.
    del completed_document["Mode"]
    del completed_document["Swarmlet"]["Runtime"]
    return completed_document


async def remove(host: Host, id_: str) -> None:
    answer = await host.api("DELETE", f"/services/{id_}")
    assert answer.status == 200, answer.body


async def test_no_spec_ends_a_daemon_or_harms_its_neighbour() -> None:
    (seed,) = fresh("odd services on a daemon")
    count = COUNT * (100 if IS_LONG else 1)
    async with swarm(1, 0) as s:
        host = s.first
        await s.create("good", "--publish", "9090:80")
        (before,) = await s.running("good")
        taken = 0
        for document, places in mutations(base(), random.Random(seed), count * 50):
            body = json.dumps(document).encode()
            answer = await host.api("POST", "/services/create", body)
            assert answer.status < 500, f"{answer.body!r} with {places!r:.300}"
            if answer.status == 201:
                taken += 1
                await trio.sleep(LIFE)
                await remove(host, json.loads(answer.body)["ID"])
            assert host.daemon is not None
            assert host.daemon.code is None, f"{places!r:.300}\n{s.logs()}"
            if taken == count:
                break
        assert taken == count
        (after,) = await s.running("good")
        assert after["ID"] == before["ID"]
        assert after["Status"]["ContainerStatus"] == before["Status"]["ContainerStatus"]
        assert await s.ask(host, 9090)
        await eventually(lambda: s.tasks("odd"), until=lambda tasks: not tasks)
        assert "Traceback" not in host.last_words(100_000)
