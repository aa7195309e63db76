"""WebAssembly modules that come as OCI artifacts, as `wkg` and others push them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from swarmlet.images.manifest import OCI_MANIFEST, WASM_CONFIG, WASM_LAYER, Platform
from swarmlet.images.reference import digest_of
from swarmlet.images.store import ImageStore
from tests.images.fakesource import FakeSource

MODULE = b"\0asm\1\0\0\0" + bytes(3000)


@pytest.mark.parametrize("processor", ["amd64", "arm64"])
async def test_an_artifact_is_an_image_for_every_processor(tmp_path: Path, processor: str) -> None:
    layer = digest_of(MODULE)
    config = json.dumps(
        {
            "created": "2026-01-02T03:04:05Z",
            "architecture": "wasm",
            "os": "wasip1",
            "layerDigests": [layer],
        }
    ).encode()
    manifest = json.dumps(
        {
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "config": _describe(WASM_CONFIG, config),
            "layers": [_describe(WASM_LAYER, MODULE)],
        }
    ).encode()
    hosted = FakeSource({digest_of(data): data for data in (MODULE, config, manifest)})
    store = ImageStore(tmp_path, platform=Platform("linux", processor))
    await store.open()
    await store.fetch(digest_of(manifest), hosted, reference="web:1")
    image = store.find(digest_of(manifest))
    assert (image.config.argv, str(image.config.platform)) == (("/module.wasm",), "wasip1/wasm")
    (folder,) = await store.unpack(image.digest)
    assert (folder / "module.wasm").read_bytes() == MODULE


def _describe(media_type: str, data: bytes) -> dict[str, object]:
    return {"mediaType": media_type, "digest": digest_of(data), "size": len(data)}
