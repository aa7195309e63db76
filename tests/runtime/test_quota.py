"""A size of the writable layer, where the file system has project quotas."""

from __future__ import annotations

import errno
import subprocess
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from swarmlet.runtime import quota, syscalls
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.spec import Root
from tests.runtime.lab import Lab, run

pytestmark = pytest.mark.level4

FILL = ("sh", "-c", "dd if=/dev/zero of=/big bs=1M count=20 2>/dev/null; stat -c %s /big")


@pytest.fixture
def without_quota(tmp_path: Path) -> None:
    """The file system of the tests has none."""
    (tmp_path / "try").mkdir()
    try:
        quota.limit([str(tmp_path / "try")], 1 << 20)
    except OSError:
        return
    pytest.skip("the file system of the tests has project quota")


@pytest.fixture
def disk(tmp_path: Path, layer: Path) -> Iterator[Path]:
    """A file system of its own, with project quota."""
    image, folder = tmp_path / "image", tmp_path / "disk"
    folder.mkdir()
    with image.open("wb") as file:
        file.truncate(64 << 20)
    make = ["mkfs.ext4", "-q", "-O", "quota,project", "-E", "quotatype=prjquota", str(image)]
    subprocess.run(make, check=True)
    mounted = subprocess.run(["mount", "-o", "loop,prjquota", str(image), str(folder)])
    if mounted.returncode:
        pytest.skip("this kernel has no quota of ext4: scripts/vm runs this test with one that has")
    try:
        yield folder
    finally:
        subprocess.run(["umount", "--lazy", str(folder)], check=True)


async def test_no_more_is_written_than_the_size(disk: Path, layer: Path) -> None:
    assert not quota.is_missing(str(disk))
    lab = Lab(disk, layer)
    try:
        async with lab.supervisor() as supervisor:
            size = {"root": Root(layers=(str(layer),), size_bytes=8 << 20)}
            for name in ("a", "b"):
                _, text = await run(supervisor, lab.spec(*FILL, **size), name)
                assert 6 << 20 < int(text) <= 8 << 20
            # A second one has its own, also while the first one's is full.
            for name in ("c", "d"):
                await supervisor.create(name, lab.spec(*FILL, **size), start=True)
                assert (await supervisor.wait(name)).code == 0
            sizes = [(disk / f"state/containers/{n}/upper/big").stat().st_size for n in "cd"]
            assert min(sizes) > 6 << 20
            # Without a size it is the disk's own.
            assert await run(supervisor, lab.spec(*FILL), "e") == (0, f"{20 << 20}\n")
    finally:
        lab.clean()


@pytest.mark.usefixtures("without_quota")
async def test_a_file_system_without_quota_says_so(lab: Lab, tmp_path: Path) -> None:
    assert quota.is_missing(str(tmp_path / "not/yet"))
    async with lab.supervisor() as supervisor:
        spec = lab.spec("true", root=Root(layers=(str(lab.layer),), size_bytes=8 << 20))
        with pytest.raises(RuntimeFailure, match=r"has no project quota; mount it with prjquota"):
            await supervisor.create("c", spec)
        assert supervisor.containers == {}


def test_a_project_that_xfs_does_not_know_is_free(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(syscalls, "quotactl", Mock(side_effect=OSError(errno.ENOENT, "unknown")))
    assert not quota.is_missing(str(tmp_path))
    assert quota._free_project(-1, "upper") >= quota.PROJECT_MIN
