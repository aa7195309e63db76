"""What a client sends of a folder that was built before, and that the build sees all of it."""

from __future__ import annotations

import io
import os
import shutil
import tarfile
import tracemalloc
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmlet.build.contexts import Contexts
from swarmlet.build.patterns import Ignored
from swarmlet.cli.app import Failure
from swarmlet.cli.build_context import PIECE_BYTES, describe_files, find_files, send_folder
from tests.damage import DAMAGES, damage
from tests.engine.box import box


def listed(root: Path, *ignored: str) -> tuple[list[str], bytes]:
    files = list(find_files(root, Ignored(ignored), ()))
    return [path for path, _ in files], describe_files(files, ())


def write(root: Path, *names: str) -> None:
    for name in names:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("1")


def seen(contexts: Contexts, root: Path, *ignored: str) -> list[str]:
    """Return what a build of *root* has."""
    names, listing = listed(root, *ignored)
    token, needed = contexts.stage("shop", listing)
    place = root.with_name(token)
    contexts.take(token, place)
    write(place, *(names[number] for number in needed if (root / names[number]).is_file()))
    found = sorted(str(path.relative_to(place)) for path in place.rglob("*"))
    contexts.give_back(token, place)
    return found


def test_only_what_changed_is_asked_for(tmp_path: Path) -> None:
    contexts, root, place = Contexts(tmp_path / "kept"), tmp_path / "shop", tmp_path / "place"
    write(root, "a", "b", "sub/c", "sub/d")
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


@pytest.mark.parametrize("is_pruned", [True, False])
def test_removal_that_is_cut_off_leaves_nothing_that_passes_for_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_pruned: bool
) -> None:
    contexts, root = Contexts(tmp_path / "kept"), tmp_path / "shop"
    write(root, "a", "b")
    seen(contexts, root)

    def cut_off(path: Path) -> None:
        (path / "files/a").unlink()
        raise InterruptedError

    with monkeypatch.context() as patched:
        patched.setattr("swarmlet.build.contexts.remove_tree", cut_off)
        patched.setattr("swarmlet.build.contexts.KEPT_MAX", 1)
        with pytest.raises(InterruptedError):
            contexts.remove_all() if is_pruned else contexts.stage("other", b"")
    assert seen(Contexts(tmp_path / "kept"), root) == ["a", "b"]


def test_prune_keeps_builds_from_beginning_and_spares_those_that_have(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    contexts, root = Contexts(tmp_path / "kept"), tmp_path / "shop"
    write(root, "a")
    seen(contexts, root)
    token, _ = contexts.stage("other", b"")

    def remove(path: Path) -> None:
        with ThreadPoolExecutor(1) as pool:
            assert not pool.submit(contexts._changing.acquire, blocking=False).result()
        shutil.rmtree(path)

    monkeypatch.setattr("swarmlet.build.contexts.remove_tree", remove)
    assert contexts.remove_all() == len("1") + len(listed(root)[1]) + 32  # with the seal
    assert os.listdir(tmp_path / "kept") == [f"new-{token}"]


@pytest.mark.parametrize("ignored", [("*", "!**/*.go"), ("**/build", "!**/build/*.go")])
def test_folder_that_only_came_with_its_files_goes_with_them(
    tmp_path: Path, ignored: tuple[str, ...]
) -> None:
    contexts, root = Contexts(tmp_path / "kept"), tmp_path / "shop"
    write(root, "new/build/a.go", "old/build/b.go")
    seen(contexts, root, *ignored)
    shutil.rmtree(root / "old")
    for patterns in (ignored, (), ignored):
        assert seen(contexts, root, *patterns) == ["new", "new/build", "new/build/a.go"]


@pytest.mark.parametrize("ignored", [(), ("*", "!**/*.go")])
def test_folder_goes_with_the_empty_ones_that_an_older_daemon_left_in_it(
    tmp_path: Path, ignored: tuple[str, ...]
) -> None:
    contexts, root = Contexts(tmp_path / "kept"), tmp_path / "shop"
    write(root, "a.go", "old/b.go", "old/in/c.go")
    seen(contexts, root, *ignored)
    (kept,) = (tmp_path / "kept").iterdir()
    (kept / "files/old/stale/too").mkdir(parents=True)
    shutil.rmtree(root / "old")
    assert seen(contexts, root, *ignored) == ["a.go"]


def test_deep_paths_take_no_more_memory_than_others(tmp_path: Path) -> None:
    listing = b"".join(b"%d/%sf\x00100644 1\0" % (n, b"a/" * 1000) for n in range(20))
    tracemalloc.start()
    try:
        Contexts(tmp_path).stage("shop", listing)
        assert tracemalloc.get_traced_memory()[1] < 10 * len(listing)
    finally:
        tracemalloc.stop()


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
    assert 1 <= len(list((tmp_path / "contexts").iterdir())) <= 4


@pytest.mark.parametrize("how", DAMAGES)
def test_with_a_damaged_listing_no_old_file_is_built(tmp_path: Path, how: str) -> None:
    contexts, root = Contexts(tmp_path / "kept"), tmp_path / "shop"
    write(root, "a", "b")
    seen(contexts, root)
    damage(next(tmp_path.glob("kept/*/listing")), how)
    (root / "b").unlink()
    assert seen(contexts, root) == ["a"]


def test_after_a_reboot_all_is_sent_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    contexts, root = Contexts(tmp_path / "kept"), tmp_path / "shop"
    write(root, "a", "b")
    seen(contexts, root)
    monkeypatch.setattr("swarmlet.build.contexts.boot_id", lambda: "another")
    assert contexts.stage("shop", listed(root)[1])[1] == [0, 1]


@pytest.mark.parametrize("content", [b"", b"longer"])
def test_a_file_that_was_edited_since_its_listing_comes_whole(
    tmp_path: Path, content: bytes
) -> None:
    write(tmp_path, "a")
    files = list(find_files(tmp_path, Ignored(()), ()))
    (tmp_path / "a").write_bytes(content)
    with tarfile.open(fileobj=io.BytesIO(b"".join(send_folder(tmp_path, files)))) as tar:
        assert (file := tar.extractfile("a"))
        assert file.read() == content


def test_what_is_removed_while_the_folder_is_listed_is_passed_over(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    for name in "bc":
        (tmp_path / name).touch()
    files = find_files(tmp_path, Ignored(()), ())
    assert next(files)[0] == "a"
    (tmp_path / "a").rmdir()
    (tmp_path / "b").unlink()
    assert [path for path, _ in files] == ["c"]


def test_a_file_that_shrinks_while_it_is_sent_is_not_filled_with_zeros(tmp_path: Path) -> None:
    (tmp_path / "big").write_bytes(b"x" * 3 * PIECE_BYTES)
    pieces = send_folder(tmp_path, find_files(tmp_path, Ignored(()), ()))
    next(pieces)
    (tmp_path / "big").write_bytes(b"")
    with pytest.raises(Failure, match="big became shorter"):
        list(pieces)


def sent_to(contexts: Contexts, root: Path, builds: int = 1) -> list[int]:
    """How many files each of so many builds at the same time is sent."""
    staged = [contexts.stage(root.name, listed(root)[1]) for _ in range(builds)]
    for token, _ in staged:
        contexts.take(token, place := root.with_name(token))
        shutil.copytree(root, place, dirs_exist_ok=True)
        contexts.give_back(token, place)
    return [len(needed) for _, needed in staged]


def test_builds_of_one_folder_at_the_same_time_are_each_sent_what_changed(tmp_path: Path) -> None:
    contexts, root = Contexts(tmp_path / "kept"), tmp_path / "shop"
    write(root, "a", "b")
    assert sent_to(contexts, root, 3) == [2, 2, 2]
    write(root, "c")
    assert sent_to(contexts, root) == [1]
    assert sent_to(contexts, root, 3) == [0, 1, 1]
    assert len(os.listdir(tmp_path / "kept")) == 3


def test_small_contexts_are_kept_until_their_bytes_add_up(tmp_path: Path, monkeypatch) -> None:
    contexts, roots = Contexts(tmp_path / "kept"), [tmp_path / f"shop{n}" for n in range(20)]
    for root in roots:
        write(root, "a")
    assert [sent_to(contexts, root) for root in roots * 2] == [[1]] * 20 + [[0]] * 20
    monkeypatch.setattr("swarmlet.build.contexts.KEPT_BYTES_MAX", 5)
    assert sent_to(contexts, roots[0]) == [0]
    assert len(os.listdir(tmp_path / "kept")) == 5


def test_copies_of_one_folder_stay_within_the_limit_and_push_out_no_other(tmp_path, monkeypatch):
    monkeypatch.setattr("swarmlet.build.contexts.KEPT_BYTES_MAX", 7)
    contexts, shop, blog = Contexts(tmp_path / "kept"), tmp_path / "shop", tmp_path / "blog"
    write(shop, "a", "b")
    write(blog, "a")
    sent_to(contexts, blog)
    sent_to(contexts, shop, 12)
    assert len(os.listdir(tmp_path / "kept")) == 1 + 3
    assert sent_to(contexts, blog) == [0]
