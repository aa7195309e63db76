"""The node's registry, asked by skopeo and by our own client through lines that break."""

from __future__ import annotations

import json
import random
import subprocess
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock, patch
from urllib.request import urlopen

import pytest
import trio

from swarmlet.agent.images import PeerSource
from swarmlet.api.backend import read_nodes_untrusted
from swarmlet.api.distribution.mirror import Mirror
from swarmlet.api.distribution.repositories import Repository
from swarmlet.api.distribution.server import Registry
from swarmlet.http.exchange import Answer, ApiError, Request
from swarmlet.http.listeners import serve_tcp
from swarmlet.images.blobs import Blobs
from swarmlet.images.errors import RegistryError
from swarmlet.images.manifest import OCI_INDEX, OCI_MANIFEST, Descriptor, Platform
from swarmlet.images.pull import pull
from swarmlet.images.push import push
from swarmlet.images.reference import digest_of, parse_reference
from swarmlet.images.registry import Registry as Client
from swarmlet.images.store import ImageStore
from tests.images.fakesource import FakeSource
from tests.images.making import (
    describe,
    make_image,
    make_index,
    oci_archive,
    referrer_of,
    stream,
    tar_of,
)
from tests.images.registries import Fault, faulty_proxy

pytestmark = pytest.mark.level5

NOISE = random.Random(1).randbytes(3_000_000)
IMAGE = make_image(tar_of(("a", b"1")), tar_of(("noise", NOISE)))
ARM = make_image(tar_of(("a", b"arm")), architecture="arm64")
INDEX = make_index((ARM, "arm64/v8"), (IMAGE, "amd64"))


class Alone:
    """A node in no swarm: its shelf knows all tags."""

    swarm = ""

    def __init__(self, store: ImageStore) -> None:
        self._shelf = store.hosted

    async def names(self) -> list[str]:
        return sorted(self._shelf.repositories())

    async def find(self, name: str) -> Repository:
        return Repository(self._shelf.tags(name))

    async def put(self, name: str, tag: str, target: Descriptor) -> None: ...

    async def remove(self, name: str, tags: Collection[str]) -> None: ...


async def new_store(folder: Path) -> ImageStore:
    store = ImageStore(folder, platform=Platform("linux", "amd64"))
    await store.open()
    return store


@asynccontextmanager
async def served(store: ImageStore, log: list[str] | None = None) -> AsyncIterator[int]:
    registry = Registry(store, Alone(store))

    async def respond(request: Request) -> Answer:
        if log is not None:
            log.append(f"{request.method} {request.path} {request.headers.get('content-range')}")
        return await registry.respond(request)

    async with trio.open_nursery() as nursery:
        yield await nursery.start(serve_tcp, "127.0.0.1", 0, None, respond)
        nursery.cancel_scope.cancel()


async def skopeo(*words: str) -> str:
    run = partial(subprocess.run, ["skopeo", *words], capture_output=True, text=True)
    done = await trio.to_thread.run_sync(run)
    assert done.returncode == 0, done.stderr
    return done.stdout


async def test_images_of_other_processors_are_kept_and_given_back(tmp_path: Path) -> None:
    store = await new_store(tmp_path / "images")
    archive = tmp_path / "both.tar"
    archive.write_bytes(oci_archive(INDEX, media_type=OCI_INDEX))
    async with served(store) as port:
        place = f"docker://127.0.0.1:{port}/team/both"
        plain = ("--src-tls-verify=false", "--dest-tls-verify=false")
        await skopeo("copy", "--all", *plain, f"oci-archive:{archive}", f"{place}:1")
        await skopeo("copy", "--all", *plain, f"{place}:1", f"{place}:2")
        raw = await skopeo("inspect", "--raw", "--tls-verify=false", f"{place}:2")
        platforms = [entry["platform"]["architecture"] for entry in json.loads(raw)["manifests"]]
        assert platforms == ["arm64", "amd64"]
        back = f"dir:{tmp_path}/back"
        await skopeo("--override-arch", "arm64", "copy", *plain, f"{place}:2", back)
        # Nothing of it is an image of this node, and a collection leaves it all.
        assert store.images() == ()
        await store.hosted.collect(())
        await store.collect(())
        again = await new_store(tmp_path / "images")
        assert again.hosted.entries() == store.hosted.entries()
        await skopeo("delete", "--tls-verify=false", f"{place}:2")
        assert await Alone(store).names() == []


async def test_upload_that_breaks_off_goes_on_where_it_stopped(tmp_path: Path) -> None:
    source, target = await new_store(tmp_path / "source"), await new_store(tmp_path / "target")
    (found,) = await source.load(stream(oci_archive(IMAGE), 100_000))
    log: list[str] = []
    faults = [Fault(answer=b"no TLS"), *[Fault(cut_up_after=1_000_000)] * 3]
    async with served(target, log) as port, faulty_proxy(port, faults) as broken:
        name = parse_reference(f"127.0.0.1:{broken}/team/broken:1")
        await source.tag(found, str(name))
        pushed = await push(source, name, rng=random.Random(1))
        assert not faults
        resumed = [line for line in log if line.startswith("PATCH") and not line.endswith("None")]
        assert resumed, log
        third = await new_store(tmp_path / "third")
        assert (await pull(third, name)).digest == pushed.digest


async def test_manifest_without_its_blobs_is_refused(tmp_path: Path) -> None:
    store = await new_store(tmp_path / "images")
    async with served(store) as port:
        stream_ = await trio.open_tcp_stream("127.0.0.1", port)
        async with stream_:
            head = (
                f"PUT /v2/shop/manifests/1 HTTP/1.1\r\nHost: localhost:{port}\r\n"
                f"Content-Length: {len(IMAGE.manifest)}\r\nConnection: close\r\n\r\n"
            )
            await stream_.send_all(head.encode() + IMAGE.manifest)
            answer = b"".join([part async for part in stream_]).decode()
    assert " 404 " in answer.partition("\r\n")[0]
    assert "MANIFEST_BLOB_UNKNOWN" in answer
    assert store.hosted.entries() == {}


async def test_images_of_the_outside_are_read_once_for_other_engines(tmp_path: Path) -> None:
    outside, here = await new_store(tmp_path / "outside"), await new_store(tmp_path / "here")
    await outside.load(stream(oci_archive(IMAGE, "team/app:1")))
    log: list[str] = []
    asked: list[str] = []

    async def bring(name: str) -> bool:
        asked.append(name)
        return False

    here.ask_others = bring
    async with trio.open_nursery() as nursery:
        port = await nursery.start(serve_tcp, "127.0.0.2", 0, None, Mirror(here).respond)
        name = f"127.0.0.2:{port}/team/app"
        async with served(outside, log) as far:
            home = f"127.0.0.1:{far}"
            await outside.tag(IMAGE.digest, f"{home}/team/app:1")
            await push(outside, parse_reference(f"{home}/team/app:1"))
            address = f"http://127.0.0.2:{port}/v2/team/app/manifests/1?ns={home}"
            log.clear()
            for _ in range(2):
                found = await trio.to_thread.run_sync(lambda: urlopen(address).read())
                assert digest_of(found) == IMAGE.digest
            blobs = [line for line in log if "/blobs/" in line]
            assert len(blobs) == len(set(blobs)) == 3
            assert asked == [f"{home}/team/app@{IMAGE.digest}"]
        # Also while the registry is away, and all that the manifest names.
        found = await trio.to_thread.run_sync(lambda: urlopen(address).read())
        assert digest_of(found) == IMAGE.digest
        client = await new_store(tmp_path / "client")
        pinned = parse_reference(f"{name}@{IMAGE.digest}")
        assert (await pull(client, pinned)).digest == IMAGE.digest
        await here.tag(IMAGE.digest, f"{name}:2")
        with pytest.raises(RegistryError, match="405"):
            await push(here, parse_reference(f"{name}:2"))
        nursery.cancel_scope.cancel()


async def status_of(port: int, method: str, path: str, body: bytes = b"") -> int:
    async with (
        Client(parse_reference(f"127.0.0.1:{port}/any")) as client,
        client.ask(method, f"http://127.0.0.1:{port}/v2/{path}", {}, body) as answer,
    ):
        return answer.status


def index_of(*manifests: bytes) -> bytes:
    listed = [describe(one, OCI_MANIFEST) for one in manifests]
    return json.dumps({"schemaVersion": 2, "manifests": listed}).encode()


async def test_an_index_may_be_empty(tmp_path: Path) -> None:
    async with served(await new_store(tmp_path)) as port:
        assert await status_of(port, "PUT", "shop/manifests/1", index_of()) == 201
        assert await status_of(port, "PUT", "shop/manifests/2", b"{}") == 400
    assert (await new_store(tmp_path)).hosted.find("shop", "1")


async def test_a_signature_is_only_in_the_repositories_that_it_was_pushed_to(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await new_store(tmp_path)
    await store.ingest(digest_of(b"{}"), 2, stream(b"{}"))
    signature = referrer_of(IMAGE)
    path = f"manifests/{digest_of(signature)}"
    async with served(store) as port:
        assert await status_of(port, "PUT", f"test/{path}", signature) == 201
        assert await status_of(port, "HEAD", f"test/{path}") == 200
        assert await status_of(port, "HEAD", f"shop/{path}") == 404
        await store.hosted.put(
            "shop", IMAGE.digest.replace(":", "-"), index_of(signature), OCI_INDEX
        )
        monkeypatch.setattr(store.hosted, "entries", dict)  # as if pushed to another node
        assert await status_of(port, "HEAD", f"shop/{path}") == 200


@pytest.mark.parametrize("name", ["shop", "new"])
async def test_an_index_that_another_node_has_gets_a_tag_here(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    index = make_index((ARM, "arm64"))
    found = {"shop": Repository({}, [FakeSource(index.blobs)]), "new": Repository()}
    monkeypatch.setattr(Alone, "names", AsyncMock(return_value=["shop"]))
    monkeypatch.setattr(Alone, "find", AsyncMock(side_effect=found.get))
    store = await new_store(tmp_path)
    async with served(store) as port:
        assert await status_of(port, "PUT", f"{name}/manifests/2", index.manifest) == 201
    assert all(map(store.has, index.blobs))


async def test_a_manifest_that_indexes_repeat_is_not_read_again_and_again(tmp_path):
    inner = index_of(*[index_of()] * 20)
    async with served(await new_store(tmp_path)) as port:
        with patch.object(Blobs, "read", autospec=True, side_effect=Blobs.read) as read:
            for tag, index in enumerate((index_of(), inner, index_of(*[inner] * 20))):
                assert await status_of(port, "PUT", f"shop/manifests/{tag}", index) == 201
    assert 0 < read.call_count < 20


async def test_a_dead_node_is_waited_for_once_however_many_repositories_it_has(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    dial = AsyncMock(side_effect=OSError("no answer"))

    def find(name: str) -> Repository:
        (dead,) = read_nodes_untrusted([{"ID": "2", "Name": "h2", "Addr": "127.0.0.1", "Port": 1}])
        return Repository({}, [FakeSource(ARM.blobs) if name == "c" else PeerSource(dead, dial)])

    monkeypatch.setattr(Alone, "names", AsyncMock(return_value=["a", "b", "c"]))
    monkeypatch.setattr(Alone, "find", AsyncMock(side_effect=find))
    async with served(await new_store(tmp_path)) as port:
        assert await status_of(port, "PUT", "a/manifests/1", ARM.manifest) == 201
    assert dial.call_count == 1


async def test_an_attestation_is_found_wherever_its_index_is_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    """BuildKit may give it a subject, but lists it in the image's own index."""
    attestation = referrer_of(IMAGE)
    index, path = index_of(attestation), f"shop/manifests/{digest_of(attestation)}"
    other = FakeSource({digest_of(one): one for one in (index, attestation)})
    found = Repository({"1": Descriptor(digest_of(index), len(index), OCI_INDEX)}, [other])
    monkeypatch.setattr(Alone, "find", AsyncMock(return_value=found))
    store = await new_store(tmp_path)
    mirror = await nursery.start(serve_tcp, "127.0.0.1", 0, None, Mirror(store).respond)
    async with served(store) as port:
        assert await status_of(port, "GET", "shop/manifests/1") == 200
        assert [await status_of(one, "HEAD", path) for one in (port, mirror)] == [200, 200]


async def test_an_index_that_was_pulled_for_one_platform_has_yet_to_be_pushed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await new_store(tmp_path)
    await store.fetch(INDEX.digest, FakeSource(INDEX.blobs))
    tagged = Repository({"1": store.find(INDEX.digest).target})
    async with served(store) as port:
        for found, status in (
            (Repository(), 404),
            (ApiError(503, "no leader"), 200),
            (tagged, 200),  # though the node that has the rest is down
            (Repository({}, [FakeSource(INDEX.blobs)]), 200),
        ):
            monkeypatch.setattr(Alone, "find", AsyncMock(side_effect=[found]))
            assert await status_of(port, "HEAD", f"shop/manifests/{INDEX.digest}") == status
