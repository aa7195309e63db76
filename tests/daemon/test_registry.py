"""Tags that a host got alone come along into its swarm; the port is left to its other owner."""

from __future__ import annotations

import errno
import json
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
import trio

from swarmlet.daemon import registry
from swarmlet.http.exchange import Request, Response
from swarmlet.images.manifest import OCI_MANIFEST
from swarmlet.images.store import ImageStore
from tests.images.making import make_image, stream, tar_of

IMAGE = make_image(tar_of(("a", b"1")))
ANOTHER = "sha256:" + "0" * 64


class Leader:
    """Does what it is asked, but the answer with the number *lost* does not arrive."""

    def __init__(self, lost: int) -> None:
        self.tags = {"shop:taken": ANOTHER}
        self.lost = lost
        self.calls = 0

    async def respond(self, request: Request) -> Response:
        self.calls += 1
        if request.method == "PUT":
            body = await request.body.json()
            self.tags[f"shop:{body['Tag']}"] = body["Digest"]
        if self.calls == self.lost:
            return Response(503, b'{"message": "no leader"}')
        tags = [{"Name": name, "Digest": digest} for name, digest in self.tags.items()]
        return Response(200, json.dumps({"Tags": tags}).encode())


@pytest.mark.parametrize("lost", [1, 2, 3])
async def test_tags_come_along_whichever_answer_is_lost(
    lost: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry, "TELL_PAUSE_MIN", 0.0)
    store = ImageStore(tmp_path)
    await store.open()
    for digest, data in IMAGE.blobs.items():
        await store.ingest(digest, len(data), stream(data))
    for tag in ("1", "taken", "2"):
        await store.hosted.put("shop", tag, IMAGE.manifest, OCI_MANIFEST)
    leader, node = Leader(lost), Mock(cluster_id="one")
    node.agent.link.wait_connected = trio.lowlevel.checkpoint
    own = registry.NodeRegistry(5000, store, lambda: node, leader.respond, Mock(), str)

    await own.tell_swarm(node, trio.Event())
    assert leader.tags == {"shop:1": IMAGE.digest, "shop:2": IMAGE.digest, "shop:taken": ANOTHER}

    # Deleted on another node, they do not come back with this daemon's next start.
    del leader.tags["shop:1"], leader.tags["shop:2"]
    await own.tell_swarm(node, trio.Event())
    assert leader.tags == {"shop:taken": ANOTHER}


@pytest.mark.parametrize("has_come", [False, True])
async def test_a_port_that_another_program_had_is_tried_once_after_the_boot(
    autojump_clock, monkeypatch, tmp_path, has_come
):
    tries = []

    async def serve(host, *_, task_status):
        tries.append((host, trio.current_time()))
        if has_come:
            raise OSError(errno.EADDRINUSE, "in use")
        task_status.started()

    monkeypatch.setattr(registry, "serve_tcp", serve)
    monkeypatch.setattr(registry, "_reserve_ipv6_loopback", Mock())
    monkeypatch.setattr(registry, "boot_seconds_left", lambda: 100)
    (taken := tmp_path / "taken").touch()
    own = registry.NodeRegistry(5000, MagicMock(), lambda: None, Mock(), Mock(), str, taken)
    async with trio.open_nursery() as nursery:
        await nursery.start(own.run)
        assert (trio.current_time(), bool(own.fault)) == (0, True)
    assert [at for host, at in tries if host == registry.OWN_HOST] == [100]
    assert (taken.exists(), bool(own.fault)) == (has_come, has_come)
