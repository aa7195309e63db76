"""Listing, filtering and patching the tar of a volume."""

from __future__ import annotations

import io
import random
import tarfile
from collections.abc import Iterable, Mapping

import pytest

from swarmlet.addons.backups import archives
from swarmlet.addons.backups.archives import BadArchive
from tests.seeds import fresh


def tar_of(files: Mapping[str, bytes | str | None]) -> bytes:
    """None is a directory, and a text is the target of a hard link."""
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for name, content in {".": None, **files}.items():
            entry = tarfile.TarInfo(name)
            if isinstance(content, bytes):
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
                continue
            entry.type = tarfile.LNKTYPE if content else tarfile.DIRTYPE
            entry.linkname = content or ""
            archive.addfile(entry)
    return out.getvalue()


def files_in(pieces: Iterable[bytes]) -> dict[str, bytes | None]:
    with tarfile.open(fileobj=io.BytesIO(b"".join(pieces))) as archive:
        found = {one.name: archive.extractfile(one) for one in archive if one.name != "."}
        return {name: file and file.read() for name, file in found.items()}


def index_of(tar: bytes) -> bytes:
    indexer = archives.Indexer(b"")
    assert files_in(indexer.passing([tar])) == files_in([tar])
    return indexer.index


@pytest.mark.parametrize("seed", fresh("patches"))
def test_a_patch_makes_the_new_tar_of_the_old_one(seed: int) -> None:
    chance = random.Random(seed)
    names = [f"{number:03}" + "ä" * (number % 7) * 20 for number in range(200)]
    old = {name: chance.randbytes(chance.choice((0, 5, 512, 700))) for name in names[20:170]}
    base = tar_of(old)
    index = index_of(base)
    assert archives.make_patch(index, [base]) == b""
    for count in (1, 1, 2, 5, 30, 150):
        new = dict(old)
        for name in chance.sample(names, count):
            if new.pop(name, None) is None or chance.random() < 0.5:
                new[name] = chance.randbytes(chance.randrange(10, 500))
        for files in (dict(sorted(new.items())), new, dict(list(old.items())[:-count]), {}):
            tar = tar_of(files)
            patch = archives.make_patch(
                index, (tar[at : at + 777] for at in range(0, len(tar), 777))
            )
            assert patch
            assert list(files_in(archives.patched([base], patch)).items()) == list(files.items())


def test_a_large_change_gets_no_patch_but_a_large_unchanged_file_does_not_prevent_one() -> None:
    files = {"large": bytes(archives.PATCH_BYTES_MAX), **dict.fromkeys(map(str, range(100)), b"")}
    index = index_of(tar_of(files))
    assert len(archives.make_patch(index, [tar_of(files | {"7": b"x"})]) or b"") == 1024 + 2 * 24
    assert archives.make_patch(index, [tar_of(files | {"large": files["large"] + b"x"})]) is None


def test_a_tar_that_is_cut_off_is_refused_and_a_huge_size_is_read() -> None:
    with pytest.raises(BadArchive, match="cut off"):
        list(archives.members([tar_of({"a": b"x"})[:1536]]))
    huge = tarfile.TarInfo("ä\n9 size=1\n")
    huge.size = 9 << 30
    zeros = bytes(1 << 20)
    member = next(archives.members([huge.tobuf(tarfile.PAX_FORMAT), zeros]))
    assert next(member.body) == zeros


def test_one_file_or_directory_is_listed_and_taken_out() -> None:
    files = {"a": None, "a/b": None, "a/b/c": b"1", "a/bc": b"2", "z": None, "z/link": "a/bc"}
    tar = [tar_of(files)]
    for path, names in (("", "a z"), ("a", "a/b a/bc"), ("a/bc", "a/bc")):
        assert [one.name for one in archives.listing(tar, path)] == names.split()
    assert files_in(archives.part_of(tar, "a/b")) == {"a": None, "a/b": None, "a/b/c": b"1"}
    for work in (archives.listing, archives.part_of):
        with pytest.raises(BadArchive, match="there is no a/x"):
            list(work(tar, "a/x"))
    with pytest.raises(BadArchive, match="restore a/bc instead"):
        list(archives.part_of(tar, "z"))
