"""Lets a WebAssembly module stand in for an image: `swarmlet run app.wasm`."""

from __future__ import annotations

import hashlib
import json
import re
import tarfile
import tempfile
from pathlib import Path

from swarmlet.cli.app import App, Failure
lazy from swarmlet.cli import archives
lazy from swarmlet.client.sync import Refused

MODULE, SUFFIX = b"\0asm", ".wasm"
PLATFORM = "wasi/wasm"
#: What no image's name begins with.
PATHS = ("/", "./", "../")


def image_of(app: App, text: str) -> str:
    """Return the image that *text* means: one that is made of the module, if it is such a file.

    It is named after the file and its content, so that the same one is made once.
    """
    file = Path(text)
    if file.suffix != SUFFIX or not file.is_file():
        if text.startswith(PATHS):
            raise Failure(f"{text}: there is no such file")
        return text
    with file.open("rb") as module:
        if module.read(len(MODULE)) != MODULE:
            raise Failure(f"{text} is not a WebAssembly module")
        digest = hashlib.file_digest(module, "sha256").hexdigest()
    plain = re.sub(r"[^a-z0-9]+", "-", file.stem.lower()).strip("-") or "module"
    image = f"{plain}{SUFFIX}:{digest[:12]}"
    if not _has(app, image):
        _import(app, file, f"{plain}{SUFFIX}", image)
    return image


def _has(app: App, image: str) -> bool:
    try:
        app.client.get(f"/images/{image}/json")
    except Refused as exc:
        if exc.status == 404:
            return False
        raise
    return True


def _import(app: App, file: Path, name: str, image: str) -> None:
    query = {
        "fromSrc": "-",
        "repo": image,
        "platform": PLATFORM,
        "message": "made of a WebAssembly module",
        "changes": f"ENTRYPOINT {json.dumps([f'/{name}'])}",
    }
    with tempfile.NamedTemporaryFile(suffix=".tar") as archive:
        with tarfile.open(fileobj=archive, mode="w") as tar:
            entry = tarfile.TarInfo(name)
            entry.size, entry.mode = file.stat().st_size, 0o755
            with file.open("rb") as content:
                tar.addfile(entry, content)
        archive.flush()
        for _ in archives.send_archive(app, archive.name, "/images/create", query):
            pass
