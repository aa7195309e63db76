"""What a client sends of a folder that was built before, and that the build sees all of it."""

from __future__ import annotations

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmlet.build.contexts import Contexts
from swarmlet.build.patterns import Ignored
from swarmlet.cli.buildcontext import PIECE_BYTES, describe_files, find_files, send_folder
from tests.standalone.box import box


def listed(root: Path) -> tuple[list[str], bytes]:
    files = list(find_files(root, Ignored(()), ()))
    return [path for path, _ in files], describe_files(files, ())


def test_only_what_changed_is_asked_for(tmp_path: Path) -> None:
    contexts, root, place = Contexts(tmp_path / "kept"), tmp_path / "shop", tmp_path / "place"
    for name in ("a", "b", "sub/c", "sub/d"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("1")
    names, listing = listed(root)
    token, needed = contexts.stage("shop", listing)
    assert [names[number] for number in needed] == names
    contexts.take(token, place)
    shutil.copytree(root, place, dirs_exist_ok=True)
    contexts.give_back(token, place)

    (root / "b").write_text("2")  # as long, and as old to the second
    (root / "sub/c").unlink()
    names, listing = listed(root)
    token, needed = contexts.stage("shop", listing)
    assert [names[number] for number in needed] == ["b", "sub"]
    # Another build of the same folder meanwhile gets all.
    assert len(contexts.stage("shop", listing)[1]) == len(names)
    contexts.take(token, place)
    assert sorted(path.name for path in place.rglob("*")) == ["a", "d", "sub"]


def test_named_dockerfile_comes_from_a_folder_that_is_left_out(tmp_path: Path) -> None:
    for name in ("docker/Web", "docker/Other", "src/a"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("1")
    ignored = Ignored(("*", "!src"))
    found = [path for path, _ in find_files(tmp_path, ignored, ["docker/Web"])]
    assert sorted(found) == ["docker/Web", "src", "src/a"]


def test_large_file_is_sent_in_pieces(tmp_path: Path) -> None:
    with (tmp_path / "large").open("wb") as file:
        file.truncate(200 << 20)
    pieces = send_folder(tmp_path, find_files(tmp_path, Ignored(()), ()))
    assert max(map(len, pieces)) <= 2 * PIECE_BYTES


@pytest.mark.level5
async def test_build_sees_the_folder_as_it_is_now() -> None:
    async with box() as b:
        root = Path(b.lab.folder) / "many"
        (root / "src/sub").mkdir(parents=True)
        for number in range(150):
            (root / f"src/{number}").write_text("1")
        (root / "src/sub/x").write_text("1")
        os.link(root / "src/0", root / "src/same")
        (root / ".dockerignore").write_text("Dockerfile\n.dockerignore\n")
        look = "cat $(find /src -type f | sort) | wc -c; ls /src | wc -l; cat /src/7 /src/same"
        (root / "Dockerfile").write_text(f"FROM busybox\nCOPY . /\nCMD {look}\n")

        async def built() -> list[str]:
            await b.host.run("swarmlet", "build", "-t", "many", str(root))
            return (await b.out("run", "--rm", "many")).split()

        assert await built() == ["152", "152", "11"]
        assert await built() == ["152", "152", "11"]
        (root / "src/7").write_text("2")
        (root / "src/8").unlink()
        shutil.rmtree(root / "src/sub")
        (root / "src/sub").write_text("22")
        (root / "src/0").write_text("3")
        assert await built() == ["152", "151", "23"]


def test_builds_of_one_folder_begin_and_end_side_by_side(tmp_path: Path) -> None:
    kept = Contexts(tmp_path / "contexts")

    def build(number: int) -> None:
        token, _ = kept.stage("shop", b"")
        target = tmp_path / str(number)
        target.mkdir()
        kept.take(token, target)
        kept.give_back(token, target)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(build, range(400)))
    assert len(list((tmp_path / "contexts").iterdir())) == 1
