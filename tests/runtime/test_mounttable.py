"""The table of mounts is read as the kernel writes it."""

from __future__ import annotations

import io

import pytest

from swarmlet.runtime import mounttable
from swarmlet.runtime.mounttable import file_system_of, mounts_below, read_mountinfo


@pytest.mark.parametrize(
    ("written", "name"),
    [
        (rb"a\040b\011c\012d\134040", "a b\tc\nd\\040"),
        ("a\N{NO-BREAK SPACE}b\N{LINE SEPARATOR}c\rd".encode(), "a\xa0b\u2028c\rd"),
        (b"caf\xe9", "caf\udce9"),
    ],
)
def test_a_mount_point_may_have_any_name(
    written: bytes, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    table = b"1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:9 / /mnt/%s rw - tmpfs  rw\n" % written
    monkeypatch.setattr(mounttable, "open", lambda *_: io.BytesIO(table), raising=False)
    assert mounts_below("/mnt", read_mountinfo()) == {f"/mnt/{name}": "tmpfs"}


def test_the_file_system_is_the_one_mounted_last_and_deepest() -> None:
    mounts = "\n".join(
        f"1 1 0:1 / {point} rw - {kind} none rw"
        for point, kind in (("/", "ext4"), ("/var", "xfs"), ("/var", "btrfs"), ("/v", "nfs"))
    )
    assert file_system_of("/var/lib", mounts) == "btrfs"
    assert file_system_of("/etc", mounts) == "ext4"


def test_only_the_namespaces_below_a_path_are_read() -> None:
    table = "1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:4 net:[7] /a\\040b/web rw - nsfs nsfs rw\n"
    for path in ("/", "/a b", "/a b/"):
        assert mounts_below(path, table)["/a b/web"] == "nsfs"
    assert file_system_of("/a b/web", table) == "nsfs"
    for path in ("", "/srv"):
        assert [one.target for one in mounttable.mounts_around(path, table)] == ["/"]
