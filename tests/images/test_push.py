"""Pushing to real registries, and to what refuses or breaks off."""

from __future__ import annotations

import random
import shutil
from collections.abc import AsyncGenerator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
import trio

from swarmlet.images.credentials import Credentials
from swarmlet.images.errors import (
    BadManifest,
    ImageNotFound,
    RegistryDenied,
    RegistryError,
)
from swarmlet.images.http import Response
from swarmlet.images.manifest import (
    FOREIGN_LAYER,
    OCI_INDEX,
    OCI_LAYER,
    Descriptor,
    Platform,
    encode_manifest,
)
from swarmlet.images.manifestlists import push_list, read_images
from swarmlet.images.pull import pull
from swarmlet.images.push import Departures, Pushed, find_address, find_names, push
from swarmlet.images.reference import Reference, parse_reference
from swarmlet.images.store import ImageStore
from swarmlet.util.waiting import for_each
from tests.images.making import (
    MadeImage,
    digest_of,
    make_image,
    make_index,
    oci_archive,
    stream,
    tar_of,
)
from tests.images.registries import (
    HTPASSWD,
    Fault,
    RunningRegistry,
    faulty_proxy,
    make_certificate,
    running_registry,
    running_server,
    running_token_service,
)

pytestmark = [
    pytest.mark.level5,
    pytest.mark.skipif(
        not shutil.which("docker-registry"), reason="needs the package docker-registry"
    ),
]

NOISE = random.Random(1).randbytes(3_000_000)
LAYERS = (tar_of(("a", b"1")), tar_of(("noise", NOISE)), tar_of(("b", b"2" * 100_000)))
IMAGE = make_image(*LAYERS)
PLAIN = make_image(*LAYERS, compress=False)
ARM = make_image(tar_of(("a", b"arm")), architecture="arm64")
INDEX = make_index((ARM, "arm64/v8"), (IMAGE, "amd64"))
MAX = Credentials("max", "hunter2")


@pytest.fixture(scope="module")
def registry(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RunningRegistry]:
    with running_registry(tmp_path_factory.mktemp("registry") / "plain") as found:
        yield found


@pytest.fixture
async def store(tmp_path: Path) -> ImageStore:
    return await new_store(tmp_path / "images")


async def new_store(folder: Path) -> ImageStore:
    store = ImageStore(folder, platform=Platform("linux", "amd64"))
    await store.open()
    return store


def named(registry: RunningRegistry | int, rest: str) -> Reference:
    port = registry if isinstance(registry, int) else registry.port
    return parse_reference(f"127.0.0.1:{port}/{rest}")


async def load(store: ImageStore, name: Reference, archive: bytes = oci_archive(IMAGE)) -> None:
    (found,) = await store.load(stream(archive, 100_000))
    await store.tag(found, str(name))


async def assert_pulled(tmp_path: Path, name: Reference, pushed: Pushed) -> ImageStore:
    """Another host gets what was pushed, by the digest that was told."""
    other = await new_store(tmp_path / "other")
    image = await pull(other, name)
    assert (image.digest, image.target.size) == (pushed.digest, pushed.size)
    *_, first = await other.unpack(image.digest)
    assert (first / "a").read_bytes() == b"1"
    assert other.is_complete(image.digest)
    return other


def states(departures: Departures) -> list[str]:
    return [layer.status for layer in departures.layers.values()]


async def test_pushed_image_is_pulled_by_its_digest(
    tmp_path: Path, store: ImageStore, registry: RunningRegistry
) -> None:
    name, departures = named(registry, "team/first:1"), Departures()
    await load(store, name)
    pushed = await push(store, name, departures=departures)
    assert pushed == Pushed("1", IMAGE.digest, len(IMAGE.manifest))
    assert states(departures) == ["Pushed"] * 3
    await assert_pulled(tmp_path, name, pushed)


async def test_what_the_registry_has_is_not_sent(
    store: ImageStore, registry: RunningRegistry
) -> None:
    await load(store, named(registry, "team/twice:1"))
    await push(store, named(registry, "team/twice:1"))
    await store.tag(IMAGE.digest, str(named(registry, "team/twice:2")))
    before, departures = len(registry.requests()), Departures()
    await push(store, named(registry, "team/twice:2"), departures=departures)
    assert states(departures) == ["Layer already exists"] * 3
    assert not [line for line in registry.requests()[before:] if "uploads" in line]


async def test_pushes_at_the_same_time_send_a_blob_once(
    store: ImageStore, registry: RunningRegistry
) -> None:
    names = [named(registry, f"team/together:{tag}") for tag in "123"]
    for name in names:
        await load(store, name)
    before = len(registry.requests())
    await for_each(names, lambda name: push(store, name), at_once=len(names))
    sent = [line for line in registry.requests()[before:] if line.startswith("PATCH")]
    assert len(sent) == len(IMAGE.blobs) - 1  # all but the manifest


async def test_a_push_asks_the_registry_without_waiting_for_another(store: ImageStore) -> None:
    with running_keeper(Keeper([], stored=dict.fromkeys(IMAGE.blobs, b""))) as port:
        name = named(port, "team/web:1")
        await load(store, name)
        with trio.fail_after(60):
            async with store.sending.take(f"{name.name}@{IMAGE.id}"):
                await push(store, name)


async def test_blobs_of_another_repository_are_mounted(
    tmp_path: Path, store: ImageStore, registry: RunningRegistry
) -> None:
    await load(store, named(registry, "team/source:1"))
    await push(store, named(registry, "team/source:1"))
    target, departures = named(registry, "other/target:1"), Departures()
    await store.tag(IMAGE.digest, str(target))
    # A name of ours does not prove that the registry has it: that one is tried, too.
    await store.tag(IMAGE.digest, str(named(registry, "never/pushed:1")))
    pushed = await push(store, target, departures=departures)
    assert states(departures) == ["Mounted from team/source"] * 3
    other = await assert_pulled(tmp_path, target, pushed)
    # The name by which it was pulled may be gone by the time of the push.
    third, departures = named(registry, "other/third:1"), Departures()
    await other.tag(str(target), str(third))
    await other.remove(str(target))
    await push(other, third, departures=departures)
    assert states(departures) == ["Mounted from other/target"] * 3


async def test_plain_layers_are_compressed_on_the_way(
    tmp_path: Path, store: ImageStore, registry: RunningRegistry
) -> None:
    name = named(registry, "team/plain:1")
    await load(store, name, oci_archive(PLAIN))
    pushed = await push(store, name)
    assert pushed.digest != PLAIN.digest
    other = await assert_pulled(tmp_path, name, pushed)
    image = other.find(pushed.digest)
    assert image.id == PLAIN.id
    assert {layer.media_type.rpartition("+")[2] for layer in image.manifest.layers} == {"gzip"}
    assert image.manifest.layers[2].size < 1_000
    departures = Departures()
    assert await push(store, name, departures=departures) == pushed
    assert states(departures) == ["Layer already exists"] * 3


async def test_an_image_is_shown_and_found_by_its_digest_at_the_registry(tmp_path, store, registry):
    name = named(registry, "team/known:1")
    await load(store, parse_reference("app:1"), oci_archive(PLAIN))
    await store.tag("app:1", str(name))
    there = f"{name.familiar_name}@{(await push(store, name)).digest}"
    await store.tag("app:1", "app:2")
    await store.load(stream(oci_archive(PLAIN), 100_000))

    again = await new_store(tmp_path / "images")
    for one in (store, again):
        summary = one.summary(one.resolve(there))
        assert list(map(summary.name_in, summary.repositories)) == [there, f"app@{PLAIN.digest}"]
    assert (await again.remove(there)).untagged == (name.familiar,)
    with pytest.raises(ImageNotFound):
        again.resolve(there)


async def test_the_repository_that_an_image_came_by_is_its_first(store):
    await load(store, parse_reference("registry.plant/shop:1"))
    await store.tag("registry.plant/shop:1", "app")
    assert store.summary(store.resolve("app")).repositories == ("registry.plant/shop", "app")


async def test_whole_index_is_pushed_and_of_a_part_the_manifest(
    tmp_path: Path, store: ImageStore, registry: RunningRegistry
) -> None:
    name = named(registry, "team/multi:1")
    await load(store, name, oci_archive(INDEX, media_type=OCI_INDEX))
    pushed = await push(store, name)
    assert pushed.digest == INDEX.digest
    part = await assert_pulled(tmp_path, name, pushed)
    assert not part.has(ARM.digest)
    again = named(registry, "team/part:1")
    await part.tag(INDEX.digest, str(again))
    assert (await push(part, again)).digest == IMAGE.digest


async def test_images_at_a_registry_become_one_list(
    tmp_path: Path, store: ImageStore, registry: RunningRegistry
) -> None:
    mine, pi = named(registry, "list/mine:1"), named(registry, "list/pi:1")
    await load(store, mine)
    await load(store, pi, oci_archive(ARM))
    for name in (mine, pi):
        await push(store, name)
    policy, both = store.registries, named(registry, "list/both:1")
    images = []
    for name in (mine, pi):
        data, (one,) = await read_images(name, policy, None, each=True)
        assert (one.name, one.data) == (name, data)
        images.append(one)
    assert [one.target.platform for one in images] == [
        Platform("linux", "amd64"),
        Platform("linux", "arm64"),
    ]
    # A node without any of it has the registry take the blobs from its other repositories.
    other = await new_store(tmp_path / "other")
    digest = await push_list(other, both, images, policy, None)
    data, found = await read_images(both, policy, None, each=True)
    assert digest_of(data) == digest
    assert [one.target.digest for one in found] == [IMAGE.digest, ARM.digest]
    assert other.disk_usage().blob_bytes == 0
    assert (await pull(other, both)).manifest_digest == IMAGE.digest
    unsaid = replace(images[1], target=replace(images[1].target, platform=None))
    with pytest.raises(BadManifest, match="does not say what it runs on"):
        await push_list(other, both, [unsaid], policy, None)
    with pytest.raises(RegistryError, match="is at another registry"):
        await push_list(other, parse_reference("127.0.0.1:1/x"), images, policy, None)


async def test_a_list_of_images_whose_blobs_the_registry_lacks(
    tmp_path: Path, store: ImageStore
) -> None:
    foreign = {"manifests": {"urls": {"allow": ["^https://localhost/"]}}}
    with running_registry(tmp_path / "registry", validation=foreign) as registry:
        name, policy = named(registry, "shop:1"), store.registries
        await load(store, name, oci_archive(ARM))
        await push(store, name)
        _, (one,) = await read_images(name, policy, None, each=True)

        async def push_with(layer: Descriptor) -> None:
            data = encode_manifest(replace(store.resolve(str(name)).manifest, layers=(layer,)))
            target = replace(one.target, digest=digest_of(data), size=len(data))
            await push_list(store, name, [replace(one, target=target, data=data)], policy, None)

        layer = Descriptor(digest_of(b"gone"), 4, OCI_LAYER)
        with pytest.raises(RegistryError, match="push its image again"):
            await push_with(layer)
        # As the base of an image for Windows, which is fetched from its maker.
        await push_with(replace(layer, media_type=FOREIGN_LAYER, urls=("https://localhost/a",)))


async def test_names_that_are_not_here(store: ImageStore, registry: RunningRegistry) -> None:
    with pytest.raises(ImageNotFound, match=r"does not exist locally with the tag: 127.0.0.1:"):
        find_names(store, named(registry, "team/none:1"), all_tags=False)
    for tag in ("1", "2"):
        await load(store, named(registry, f"team/some:{tag}"))
    with pytest.raises(ImageNotFound, match=r"tag does not exist: .*team/some:3"):
        find_names(store, named(registry, "team/some:3"), all_tags=False)
    found = find_names(store, named(registry, "team/some"), all_tags=True)
    assert [name.tag for name in found] == ["1", "2"]
    await load(store, parse_reference("localhost/shop:1"))
    with pytest.raises(RegistryError, match="localhost:5000/shop"):
        await push(store, parse_reference("localhost/shop:1"))


# Locks.
async def test_password(store: ImageStore, tmp_path: Path) -> None:
    (tmp_path / "htpasswd").write_text(HTPASSWD)
    auth = {"htpasswd": {"realm": "r", "path": str(tmp_path / "htpasswd")}}
    with running_registry(tmp_path / "registry", auth=auth) as registry:
        name = named(registry, "team/web:1")
        await load(store, name)
        with pytest.raises(RegistryDenied, match=r"^unauthorized: authentication required; log in"):
            await push(store, name)
        assert (await push(store, name, credentials=MAX)).digest == IMAGE.digest


async def test_token_is_asked_for_what_a_push_needs(store: ImageStore, tmp_path: Path) -> None:
    signer = make_certificate(tmp_path)
    with running_token_service(signer) as service:
        token = {"realm": service.url, "service": "of images", "issuer": "issuer"}
        auth = {"token": token | {"rootcertbundle": str(signer.certificate)}}
        service.audience = "of images"
        with running_registry(tmp_path / "registry", auth=auth) as registry:
            await load(store, named(registry, "team/web:1"))
            for credentials in (None, Credentials("max", "wrong")):
                with pytest.raises(RegistryDenied, match=r"^unauthorized: .*swarmlet login"):
                    await push(store, named(registry, "team/web:1"), credentials=credentials)
            service.asked.clear()
            await push(store, named(registry, "team/web:1"), credentials=MAX)
            scope = "repository:team/web:pull,push"
            assert service.asked == [{"service": "of images", "scope": scope, "account": "max"}]
            await store.tag(IMAGE.digest, str(named(registry, "team/copy:1")))
            departures = Departures()
            refresh = Credentials(identity_token="refresh-max")
            name = named(registry, "team/copy:1")
            await push(store, name, credentials=refresh, departures=departures)
            assert states(departures) == ["Mounted from team/web"] * 3
            ready = Credentials(registry_token=service.token("repository:team/web:pull"))
            await store.tag(IMAGE.digest, str(named(registry, "team/third:1")))
            with pytest.raises(RegistryDenied, match=r"^(denied|unauthorized): "):
                await push(store, named(registry, "team/third:1"), credentials=ready)


# Faults.
async def test_upload_that_breaks_off_begins_again(
    tmp_path: Path,
    store: ImageStore,
    registry: RunningRegistry,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("swarmlet.images.registry.PAUSE", 0.0)
    faults = [Fault(answer=b"no TLS"), *[Fault(cut_up_after=1_000_000)] * 3]
    async with faulty_proxy(registry.port, faults) as port:
        name, departures = named(port, "team/broken:1"), Departures()
        await load(store, name)
        pushed = await push(store, name, departures=departures)
        assert not faults
        assert states(departures) == ["Pushed"] * 3
        begun = [line for line in registry.requests() if "POST /v2/team/broken" in line]
        assert len(begun) > 4, "the configuration, three layers, and what began again"
        await assert_pulled(tmp_path, name, pushed)


@dataclass
class Keeper:
    """A registry that keeps what came of an upload that broke off, as the newer ones do.

    *cuts* are the bytes after which it hangs up on one PATCH after the other.
    """

    cuts: list[int]
    data: bytes = b""
    ranges: list[str | None] = field(default_factory=list)
    stored: dict[str, bytes] = field(default_factory=dict)
    refusal: int = 0
    absent: int = 404
    patched: tuple[int, dict[str, str]] = (202, {"Location": "/v2/upload/1?state=2"})
    put: tuple[int, dict[str, str]] = (201, {})


@contextmanager
def running_keeper(keeper: Keeper) -> Iterator[int]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def answer(self, status: int, **headers: str) -> None:
            self.send_response(status)
            for key, value in headers.items():
                self.send_header(key, value)
            self.send_header("Content-Length", "0")
            self.end_headers()

        def do_HEAD(self) -> None:
            self.answer(200 if self.path.rpartition("/")[2] in keeper.stored else keeper.absent)

        def do_POST(self) -> None:
            keeper.data = b""
            self.answer(500 if "mount=" in self.path else 202, Location="/v2/upload/1?state=0")

        def do_GET(self) -> None:
            if "/blobs/" in self.path:
                return self.do_HEAD()
            return self.answer(
                204, Location="/v2/upload/1?state=1", Range=f"0-{len(keeper.data) - 1}"
            )

        def do_PATCH(self) -> None:
            length = int(self.headers["Content-Length"])
            keeper.ranges.append(self.headers["Content-Range"])
            if keeper.refusal and length > 1_000_000:
                self.close_connection = True
                return self.answer(keeper.refusal)
            if length > 1_000_000 and keeper.cuts:
                keeper.data += self.rfile.read(keeper.cuts.pop(0))
                self.close_connection = True
                return None
            keeper.data += self.rfile.read(length)
            return self.answer(keeper.patched[0], **keeper.patched[1])

        def do_PUT(self) -> None:
            body = self.rfile.read(int(self.headers["Content-Length"]))
            digest = parse_qs(urlsplit(self.path).query).get("digest", [""])[0]
            keeper.stored[digest or self.path.rpartition("/")[2]] = body or keeper.data
            self.answer(keeper.put[0], **keeper.put[1])

        def log_message(self, *_: object) -> None:
            pass

    with running_server(Handler) as port:
        yield port


@pytest.mark.parametrize("made", [IMAGE, PLAIN], ids=["stored", "compressed"])
async def test_upload_that_breaks_off_goes_on_where_the_registry_can(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch, made: MadeImage
) -> None:
    monkeypatch.setattr("swarmlet.images.registry.PAUSE", 0.0)
    monkeypatch.setattr("swarmlet.images.push.UPLOADS", 1)
    # More cuts than tries: one that gets further is a new one.
    keeper = Keeper([300_000] * 6)
    with running_keeper(keeper) as port:
        name = named(port, "team/web:1")
        await load(store, name, oci_archive(made))
        pushed = await push(store, name)
    assert [text.partition("-")[0] for text in keeper.ranges if text] == [
        str(300_000 * count) for count in range(1, 7)
    ]
    assert digest_of(keeper.stored["1"]) == pushed.digest
    del keeper.stored["1"]
    assert len(keeper.stored) == 4
    assert all(digest_of(data) == digest for digest, data in keeper.stored.items())


@pytest.mark.parametrize(("patched", "put"), [(201, 201), (204, 200), (200, 204)])
async def test_each_status_of_success_is_taken(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch, patched: int, put: int
) -> None:
    monkeypatch.setattr("swarmlet.images.push.UPLOADS", 1)
    keeper = Keeper([], patched=(patched, {}), put=(put, {}))
    with running_keeper(keeper) as port:
        name = named(port, "team/web:1")
        await load(store, name)
        assert (await push(store, name)).digest == digest_of(keeper.stored["1"])
        assert set(keeper.stored) == {"1", *IMAGE.blobs} - {IMAGE.digest}
        keeper.put = 200, {"Content-Type": "text/html"}
        with pytest.raises(RegistryError, match="web page: nothing is pushed"):
            await push(store, name)


async def test_a_blob_is_sent_if_the_registry_neither_tells_of_it_nor_mounts_it(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmlet.images.registry.PAUSE", 0.0)
    with running_keeper(Keeper([], absent=403)) as port:
        for repository in "other", "web":
            await load(store, name := named(port, f"team/{repository}:1"))
        await push(store, name, departures=(departures := Departures()))
    assert states(departures) == ["Pushed"] * 3


async def test_layer_that_a_proxy_finds_too_large_is_refused_in_words(store: ImageStore) -> None:
    with running_keeper(Keeper([], refusal=413)) as port:
        name = named(port, "team/web:1")
        await load(store, name)
        with pytest.raises(RegistryError, match=r"larger than the registry, or its proxy, allows"):
            await push(store, name)


@pytest.mark.parametrize(
    ("asked", "location", "address"),
    [
        ("http://r/v2/a/", "/v2/up?x=1", "http://r/v2/up?x=1"),
        ("https://r:5000/v2/a/", "http://r:5000/v2/up", "https://r:5000/v2/up"),
        ("https://r/v2/a/", "https://store/up", "https://store/up"),
        ("https://r/v2/a/", "http://store/up", "has no TLS"),
        ("https://r/v2/a/", "", "does not say where"),
    ],
)
async def test_upload_stays_within_tls(asked: str, location: str, address: str) -> None:
    async def nothing() -> AsyncGenerator[bytes]:
        yield b""

    response = Response(202, {"location": location}, asked, nothing())
    if "://" in address:
        assert find_address(response) == address
    else:
        with pytest.raises(RegistryError, match=address):
            find_address(response)
