"""The packages of an image are those that its own tools would list."""

from __future__ import annotations

import base64
import shutil
import sqlite3
import struct
import subprocess
import zlib
from pathlib import Path

import pytest

from swarmlet.addons.scan.filesystem import Node, Tree
from swarmlet.addons.scan.gobuildinfo import BuildInfo
from swarmlet.addons.scan.packages import Package, read_contents, read_os_release, size_limit
from swarmlet.addons.scan.rpm import _of_berkeley, read_database
from swarmlet.images.errors import BadLayer
from swarmlet.images.tarstream import Kind, split_path

#: As rpm 4.16 wrote it for valve-1:1.2-3.el9 and valve-libs, in pages of 512 bytes, compressed.
BERKELEY = zlib.decompress(
    base64.b85decode((Path(__file__).parent / "packages.b85").read_text().replace("\n", ""))
)


def tree(**files: bytes) -> Tree:
    """Files by their paths, with __ for /."""
    return {
        split_path(name.replace("__", "/").encode()): Node(Kind.FILE, 0o644, 0, 0, content=data)
        for name, data in files.items()
    }


def found(path: str, data: bytes) -> list[tuple[str, str, str]]:
    parts = split_path(path.encode())
    assert size_limit(parts), path
    contents = read_contents({parts: Node(Kind.FILE, 0o644, 0, 0, content=data)})
    return [(one.kind, one.name, one.version) for one in contents.packages]


@pytest.mark.skipif(not shutil.which("dpkg-query"), reason="needs dpkg")
def test_packages_of_this_debian_are_those_that_dpkg_lists() -> None:
    asked = "${db:Status-Abbrev}|${Package}|${Version}|${source:Package}|${source:Version}\n"
    said = subprocess.run(["dpkg-query", "-Wf", asked], check=True, capture_output=True, text=True)
    rows = [line.split("|") for line in said.stdout.splitlines()]
    expected = {tuple(row[1:]) for row in rows if row[0][1] == "i"}
    data = Path("/var/lib/dpkg/status").read_bytes()
    contents = read_contents(tree(var__lib__dpkg__status=data))
    mine = {(p.name, p.version, p.source, p.source_version) for p in contents.packages}
    assert mine == expected
    assert len(mine) > 50


def test_alpine() -> None:
    data = (
        b"C:Q1qKcZ+j23xssAXmgQhkOO8dHnbWw=\nP:libcrypto3\nV:3.1.4-r5\nA:x86_64\nS:1709118\n"
        b"T:Crypto library from openssl\nL:Apache-2.0\no:openssl\nF:etc\nR:x\na:0:0:644\n\n"
        b"P:musl\nV:1.2.4-r2\nA:x86_64\nL:MIT\no:musl\n\n"
    )
    contents = read_contents(tree(lib__apk__db__installed=data))
    place = "/lib/apk/db/installed"
    assert contents.packages == (
        Package(
            "apk", "libcrypto3", "3.1.4-r5", "openssl", "3.1.4-r5", "x86_64", "Apache-2.0", place
        ),
        Package("apk", "musl", "1.2.4-r2", "musl", "1.2.4-r2", "x86_64", "MIT", place),
    )


def as_sqlite(blobs: list[bytes], folder: Path) -> bytes:
    path = folder / "rpmdb.sqlite"
    with sqlite3.connect(path) as database:
        database.execute("CREATE TABLE Packages (hnum INTEGER PRIMARY KEY, blob BLOB NOT NULL)")
        database.executemany("INSERT INTO Packages(blob) VALUES (?)", [(blob,) for blob in blobs])
    database.close()
    return path.read_bytes()


def as_ndb(blobs: list[bytes], _: Path) -> bytes:
    """As lib/backend/ndb/rpmpkg.c of rpm lays it out: one page of slots, blocks of 16 bytes."""
    slots, body = b"RpmP" + struct.pack("<IIII12x", 0, 7, 1, 3), b""
    for number, blob in enumerate(blobs, 1):
        at = 256 + len(body) // 16
        entry = b"BlbS" + struct.pack("<III", number, 0, len(blob)) + blob
        entry += bytes(-(len(entry) + 12) % 16) + struct.pack("<II", 0, len(blob)) + b"BlbE"
        slots += b"Slot" + struct.pack("<III", number, at, len(entry) // 16)
        body += entry
    return slots + b"Slot".ljust(16, b"\0") * ((4096 - len(slots)) // 16) + body


@pytest.mark.parametrize("form", [lambda *_: BERKELEY, as_sqlite, as_ndb])
def test_each_form_of_rpms_database(form: object, tmp_path: Path) -> None:
    assert callable(form)
    data = form(list(_of_berkeley(BERKELEY)), tmp_path)
    headers = sorted(read_database(data), key=lambda header: header.name)
    assert [(one.name, one.version, one.source) for one in headers] == [
        ("valve", "1:1.2-3.el9", "valve"),
        ("valve-libs", "1:1.2-3.el9", "valve"),
    ]
    with pytest.raises(ValueError, match="damaged"):
        list(read_database(data[: len(data) // 2]))


def test_python_and_npm() -> None:
    metadata = b"Metadata-Version: 2.1\nName: Jinja2\nVersion: 3.1.2\nLicense: BSD-3-Clause\n\nText"
    assert found("usr/lib/python3/dist-packages/Jinja2-3.1.2.dist-info/METADATA", metadata) == [
        ("pypi", "Jinja2", "3.1.2")
    ]
    package = b'{"name": "@babel/core", "version": "7.22.1", "license": {"type": "MIT"}}'
    assert found("app/node_modules/@babel/core/package.json", package) == [
        ("npm", "@babel/core", "7.22.1")
    ]
    assert found("app/node_modules/x/package.json", b'{"type": "module"}') == []
    assert not size_limit(split_path(b"app/node_modules/x/dist/esm/package.json"))
    with pytest.raises(BadLayer, match=r"/app/node_modules/x/package\.json of the image"):
        found("app/node_modules/x/package.json", b'{"name": ')
    with pytest.raises(BadLayer, match="cannot be read"):
        found("app/node_modules/x/package.json", b"[" * 200_000)


def go_program(release: bytes, modules: bytes) -> bytes:
    """As debug/buildinfo of Go has it, with the mark as a text before, as in such programs."""
    fenced = bytes(range(16)) + modules + bytes(range(16))
    length = bytes([len(fenced) & 0x7F | 0x80, len(fenced) >> 7])
    head = b"\xff Go buildinf:\x08\x02" + bytes(16) + bytes([len(release)]) + release
    return b"\x7fELF" + b"\xff Go buildinf:not here" + bytes(900) + head + length + fenced


@pytest.mark.parametrize("piece", [7, 100, 100_000])
def test_modules_of_a_go_program(piece: int) -> None:
    modules = (
        b"path\texample.com/app\nmod\texample.com/app\t(devel)\t\n"
        b"dep\tgolang.org/x/net\tv0.10.0\th1:abc=\n"
        b"dep\texample.com/old\tv1.0.0\n=>\texample.com/new\tv2.0.0\th1:abc=\n"
        b"dep\texample.com/lib\tv1.2.3\n=>\t../lib\t(devel)\t\nbuild\t-compiler=gc\n"
    )
    program, info = go_program(b"go1.21.3", modules), BuildInfo()
    for at in range(0, len(program), piece):
        info.feed(program[at : at + piece])
    assert info.found is not None
    node = Node(Kind.FILE, 0o755, 0, 0, content=info.found)
    packages = read_contents({(b"bin", b"app"): node}).packages
    assert [(one.name, one.version) for one in packages] == [
        ("example.com/app", ""),
        ("example.com/lib", "v1.2.3"),
        ("example.com/new", "v2.0.0"),
        ("golang.org/x/net", "v0.10.0"),
        ("stdlib", "1.21.3"),
    ]


def test_the_distribution() -> None:
    release = read_os_release(b'PRETTY_NAME="Alpine Linux v3.19"\nID=alpine\nVERSION_ID=3.19.1\n')
    assert (release.id, release.version, release.name) == ("alpine", "3.19.1", "Alpine Linux v3.19")
