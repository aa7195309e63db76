"""Reads OSV's records from an export in a directory or on a web server.

OSV gives out one archive for each ecosystem, `ECOSYSTEM/all.zip`
(https://google.github.io/osv.dev/data). A directory may hold them unpacked, too.
"""

from __future__ import annotations

import json
import re
import tempfile
import zipfile
import zlib
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

from swarmlet.addons.scan.ecosystems import canonical, canonical_name, ecosystem_of, names_of
from swarmlet.addons.scan.packages import Contents
from swarmlet.fields.jsontext import parse_json
from swarmlet.images.errors import RegistryError
lazy from swarmlet.images.downloading import fetch

WEB = ("http://", "https://")
#: Seconds without a byte.
READ_TIMEOUT = 30.0
_NAME = re.compile(rb'"name"\s*:\s*"([^"\\]+)"')
#: One that is written another way, such as "@babel\/core".
_ESCAPED = re.compile(rb'"name"\s*:\s*"[^"\\]*\\')
_ECOSYSTEM = re.compile(rb'"ecosystem"\s*:\s*"([^"]+)"')
_MODIFIED = re.compile(rb'"modified"\s*:\s*"(\d{4}-\d\d-\d\d)')


class ExportError(Exception):
    """The records cannot be had; says what to do."""


def read_for(place: str, contents: Contents, newest: dict[str, date]) -> Iterator[Any]:
    """Yield what *place* has about the packages of an image, as read_records()."""
    # An image without packages needs no records, but a misspelt place should not look like a scan.
    if not place.startswith(WEB) and not Path(place).is_dir():
        raise ExportError(f"{place} is not a directory: it should hold the export of osv.dev")
    ecosystems, names = set(), set()
    for package in contents.packages:
        if ecosystem := ecosystem_of(package, contents.distribution):
            ecosystems.add(ecosystem.partition(":")[0])
            names |= set(names_of(package))
    yield from read_records(place, ecosystems, names, newest)


def read_records(
    place: str, ecosystems: Collection[str], names: Collection[str], newest: dict[str, date]
) -> Iterator[Any]:
    """Yield the records of *ecosystems* that speak of one of *names*. Raises ExportError.

    *newest* gets the date of the last record of each release, whichever package that is about.
    Most records are not looked at any closer: there are hundreds of thousands.
    """
    wanted = set(names)
    for ecosystem in sorted(ecosystems):
        for what, data, written in _documents(place, ecosystem):
            if json.detect_encoding(data) != "utf-8":  # as Windows saves it
                data = data.decode(json.detect_encoding(data), "replace").encode()
            modified = _modified(data) or written
            for stated in set(_ECOSYSTEM.findall(data)):
                release = canonical(stated.decode(errors="replace"))
                newest[release] = max(modified, newest.get(release, modified))
            named = (name.decode(errors="replace") for name in set(_NAME.findall(data)))
            if wanted.isdisjoint(
                canonical_name(ecosystem, name) for name in named
            ) and not _ESCAPED.search(data):
                continue
            try:
                yield parse_json(data)
            except ValueError as error:
                raise ExportError(f"{what} is not a record of OSV's: {error}") from None


def _modified(data: bytes) -> date | None:
    """The record's own date. That of its file is often only when it was copied."""
    with suppress(ValueError):
        if found := _MODIFIED.search(data):
            return date.fromisoformat(found[1].decode())
    return None


def _documents(place: str, ecosystem: str) -> Iterator[tuple[str, bytes, date]]:
    """Yield the name, the content and the date of each file."""
    if place.startswith(WEB):
        with _downloaded(f"{place.rstrip('/')}/{quote(ecosystem)}/all.zip") as file:
            yield from _of_archive(file)
        return
    folder = Path(place, ecosystem)
    if (archive := folder / "all.zip").exists():
        yield from _of_archive(archive)
        return
    records = sorted(folder.glob("*.json"))
    if not records:
        raise ExportError(
            f"{place} has no records for {ecosystem}: neither {ecosystem}/all.zip nor"
            f" {ecosystem}/*.json is there; OSV gives them out at"
            f" https://osv-vulnerabilities.storage.googleapis.com/{quote(ecosystem)}/all.zip"
        )
    for record in records:
        written = datetime.fromtimestamp(record.stat().st_mtime, UTC).date()
        yield str(record), record.read_bytes(), written


def _of_archive(path: Path) -> Iterator[tuple[str, bytes, date]]:
    try:
        with zipfile.ZipFile(path) as archive:
            for entry in archive.infolist():
                if entry.filename.endswith(".json"):
                    written = date.min
                    with suppress(ValueError):  # some programs write zeros
                        written = date(*entry.date_time[:3])
                    yield f"{entry.filename} in {path}", archive.read(entry), written
    except (OSError, EOFError, zipfile.BadZipFile, zlib.error) as error:
        raise ExportError(f"{path} cannot be read: {error}") from None


@contextmanager
def _downloaded(url: str) -> Iterator[Path]:
    with tempfile.NamedTemporaryFile(suffix=".zip") as file:
        try:
            fetch(url, file.write, seconds=READ_TIMEOUT)
        except (RegistryError, OSError) as error:
            raise ExportError(f"{url} cannot be fetched: {error}") from None
        file.flush()
        yield Path(file.name)
