"""What `swarmlet cp` unpacks on this side, whatever a container sends."""

from __future__ import annotations

import io
import os
import tarfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmlet.cli.app import Failure
from swarmlet.cli.archives import reading, write_archive
from swarmlet.cli.cp import _copy_in, _where_into, pack, split_place
from swarmlet.cli.unpacking import unpack
from swarmlet.client.sync import Refused, Unreachable
from swarmlet.docker.detachkeys import KeyScan, parse_keys

NAMES = st.sampled_from(
    ["top", "top/a", "top/a/b", "../x", "/etc/x", "top/../../x", "top/link", "top/link/x", "."]
)
KINDS = st.sampled_from([tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE])
LINKS = st.sampled_from(["..", "../..", "/", "../../outside", "top/a", "/etc/passwd", "top/link"])


def archive(*entries: tuple[str, bytes, str]) -> io.BytesIO:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for name, kind, link in entries:
            info = tarfile.TarInfo(name)
            info.type, info.linkname, info.mode = kind, link, 0o755
            tar.addfile(info)
    out.seek(0)
    return out


@settings(max_examples=200, deadline=None)
@given(st.lists(st.tuples(NAMES, KINDS, LINKS), max_size=8), st.sampled_from(["", "new"]))
def test_nothing_is_unpacked_outside(
    tmp_path_factory: pytest.TempPathFactory, entries: list[tuple[str, bytes, str]], name: str
) -> None:
    around = tmp_path_factory.mktemp("around")
    (around / "here").mkdir()
    (around / "outside").write_text("untouched")
    before = os.stat(around / "outside").st_mode
    with suppress(Failure):
        unpack(archive(*entries), str(around / "here"), name, keep_owners=False)
    assert sorted(p.name for p in around.iterdir()) == ["here", "outside"]
    assert (around / "outside").read_text() == "untouched"
    assert os.stat(around / "outside").st_mode == before


def test_a_link_that_came_first_is_no_way_out(tmp_path: Path) -> None:
    (tmp_path / "here").mkdir()
    hostile = archive(("top", tarfile.SYMTYPE, ".."), ("top/file", tarfile.REGTYPE, ""))
    with pytest.raises(Failure, match="leads out"):
        unpack(hostile, str(tmp_path / "here"), "", keep_owners=False)
    assert not (tmp_path / "file").exists()


def test_a_file_that_becomes_a_link_lends_its_mode_to_nobody(tmp_path: Path) -> None:
    (tmp_path / "outside").touch(0o600)
    (tmp_path / "here").mkdir()
    hostile = archive(("f", tarfile.REGTYPE, ""), ("f", tarfile.SYMTYPE, "../outside"))
    unpack(hostile, str(tmp_path / "here"), "", keep_owners=False)
    assert (tmp_path / "outside").stat().st_mode & 0o777 == 0o600


def test_what_is_packed_is_unpacked_the_same_under_its_new_name(tmp_path: Path) -> None:
    source = tmp_path / "source"
    (source / "inner").mkdir(parents=True)
    (source / "inner" / "file").write_text("content")
    (source / "inner" / "file").chmod(0o640)
    (source / "link").symlink_to("inner")
    out = io.BytesIO()
    assert pack(out, str(source), "source", follow=False) == len("content")
    out.seek(0)
    unpack(out, str(tmp_path), "copy", keep_owners=False)
    assert (tmp_path / "copy" / "inner" / "file").read_text() == "content"
    assert (tmp_path / "copy" / "inner" / "file").stat().st_mode & 0o777 == 0o640
    assert os.readlink(tmp_path / "copy" / "link") == "inner"


def test_of_a_root_no_folder_loses_its_name(tmp_path: Path) -> None:
    root = (
        ("/", tarfile.DIRTYPE, ""),
        ("/bin/", tarfile.DIRTYPE, ""),
        ("/bin/sh", tarfile.REGTYPE, ""),
        ("/bin/ash", tarfile.LNKTYPE, "/bin/sh"),
    )
    for name in ("", "copy"):  # into a folder that is there, and as a new one
        unpack(archive(*root), str(tmp_path), name, keep_owners=False)
        assert sorted(os.listdir(tmp_path / name / "bin")) == ["ash", "sh"]
    assert sorted(os.listdir(tmp_path)) == ["bin", "copy"]


def test_a_name_with_a_slash_behind_it_is_for_folders_alone(tmp_path: Path) -> None:
    unpack(archive(("d", tarfile.DIRTYPE, "")), str(tmp_path), "new/", keep_owners=False)
    with pytest.raises(Failure, match="other: there is no such directory"):
        unpack(archive(("f", tarfile.REGTYPE, "")), str(tmp_path), "other/", keep_owners=False)
    assert os.listdir(tmp_path) == ["new"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can give a file away")
def test_a_program_that_runs_as_its_owner_does_so_only_with_that_owner(tmp_path: Path) -> None:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        program = tarfile.TarInfo("program")
        program.uid, program.gid, program.mode = 5, 6, 0o4755
        tar.addfile(program)
    for name, keep_owners, expected in (("own", False, (0, 0o755)), ("kept", True, (5, 0o4755))):
        out.seek(0)
        unpack(out, str(tmp_path), name, keep_owners=keep_owners)
        found = (tmp_path / name).stat()
        assert (found.st_uid, found.st_mode & 0o7777) == expected


def test_device_nodes_are_left_out_of_a_folder_and_named(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    entries = (("d", tarfile.DIRTYPE, ""), ("d/disk", tarfile.BLKTYPE, ""), ("d/f", b"0", ""))
    unpack(archive(*entries), str(tmp_path), "", keep_owners=False)
    assert os.listdir(tmp_path / "d") == ["f"]
    assert "d/disk: it is a device node" in capsys.readouterr().err


def test_no_half_archive_is_left(tmp_path: Path) -> None:
    def break_off() -> Iterator[bytes]:
        yield b"half"
        raise Unreachable("the daemon's answer broke off")

    with pytest.raises(Unreachable):
        write_archive(str(tmp_path / "root.tar"), break_off)
    assert os.listdir(tmp_path) == []
    write_archive(str(tmp_path / "root.tar"), lambda: [b"whole"])
    assert (tmp_path / "root.tar").read_bytes() == b"whole"
    assert (tmp_path / "root.tar").stat().st_mode & 0o777 == 0o600
    with pytest.raises(Unreachable):
        write_archive(str(tmp_path / "root.tar"), break_off)
    assert (tmp_path / "root.tar").read_bytes() == b"whole"
    assert os.listdir(tmp_path) == ["root.tar"]


@pytest.mark.parametrize(
    ("text", "place"),
    [
        ("web:/etc", ("web", "/etc")),
        ("web:", ("web", "")),
        ("./a:b", ("", "./a:b")),
        ("/a:b", ("", "/a:b")),
        ("a/b:c", ("", "a/b:c")),
        ("file", ("", "file")),
        ("-", ("", "-")),
    ],
)
def test_a_path_with_a_colon_is_told_from_a_containers(text: str, place: tuple[str, str]) -> None:
    assert split_place(text) == place


def test_detach_keys_have_dockers_names() -> None:
    assert parse_keys("ctrl-a,x,DEL") == b"\x01x\x7f"


@given(st.lists(st.binary(max_size=4), max_size=8))
def test_what_is_typed_passes_unless_it_detaches(pieces: list[bytes]) -> None:
    scan = KeyScan(b"\x10\x11")
    sent = b""
    for piece in pieces:
        sent += scan.feed(piece)
        if scan.found:
            break
    typed = b"".join(pieces)
    if scan.found:
        assert typed.startswith(sent + b"\x10\x11")
    else:
        assert typed == sent + (b"\x10" if typed.endswith(b"\x10") else b"")


def test_keys_are_found_that_begin_in_themselves() -> None:
    scan = KeyScan(b"aab")
    assert scan.feed(b"aaab") == b"a"
    assert scan.found


def test_keys_that_detach_may_come_in_pieces_and_begin_anew() -> None:
    scan = KeyScan(b"\x10\x11")
    assert scan.feed(b"ab\x10") == b"ab"
    assert scan.feed(b"\x10") == b"\x10"
    assert not scan.found
    assert scan.feed(b"\x11more") == b""
    assert scan.found


def test_an_archive_that_breaks_off_says_why(tmp_path: Path) -> None:
    """Such as that of a container which is removed meanwhile."""

    def pieces() -> Iterator[bytes]:
        yield archive(("top", tarfile.DIRTYPE, "")).getvalue()[:600]
        raise Unreachable("the answer broke off")

    with pytest.raises(Unreachable, match="broke off"), reading(pieces()) as file:
        unpack(file, str(tmp_path), "top", keep_owners=False)


def test_a_link_with_a_slash_is_the_folder_that_it_leads_to(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(".")
    app = Mock()
    app.client.head.side_effect = Refused(404, "no such file")
    assert _where_into(app, "web", "/new/", f"{tmp_path}/link/", False) == ("/", "new")


def test_a_source_that_cannot_be_read_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(Failure, match="file/: Not a directory"):
        _copy_in(Mock(), f"{tmp_path}/file/", "web", "/srv", follow=False, keep_owners=False)
    with pytest.raises(Failure, match="gone: No such file"):
        pack(io.BytesIO(), f"{tmp_path}/gone", "gone", follow=False)


@pytest.mark.parametrize("end", [b"", b"end"])
def test_zeros_are_unpacked_as_holes(tmp_path: Path, end: bytes) -> None:
    data = b"start".ljust(2 << 20, b"\0") + end
    info = tarfile.TarInfo("disk")
    info.size = len(data)
    unpack(io.BytesIO(info.tobuf() + data + bytes(2048)), str(tmp_path), "", keep_owners=False)
    assert (tmp_path / "disk").read_bytes() == data
    assert (tmp_path / "disk").stat().st_blocks * 512 < len(data) // 4


def test_many_copies_may_go_into_one_folder_at_once(tmp_path):
    entries = [
        entry
        for n in range(60)
        for entry in (
            (f"{n}", tarfile.DIRTYPE, ""),
            (f"{n}/file", tarfile.REGTYPE, ""),
            (f"{n}/hard", tarfile.LNKTYPE, f"{n}/file"),
            (f"{n}/soft", tarfile.SYMTYPE, "file"),
            (f"{n}/pipe", tarfile.FIFOTYPE, ""),
        )
    ]
    archives = [archive(*entries) for _ in range(12)]
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda one: unpack(one, str(tmp_path), "", keep_owners=True), archives))
    found = {str(path.relative_to(tmp_path)) for path in tmp_path.rglob("*")}
    assert found == {name for name, _, _ in entries}


def test_an_entry_that_cannot_be_made_leaves_the_old_file(tmp_path):
    (tmp_path / "kept").write_text("old")
    with pytest.raises(Failure, match="/kept: No such file"):
        unpack(archive(("kept", tarfile.LNKTYPE, "none")), str(tmp_path), "", keep_owners=False)
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {"kept": "old"}
