"""The files of an image are those that its containers see, and so are their differences."""

from __future__ import annotations

import gzip
import io
import tarfile

import pytest

from swarmlet.addons.scan.diff import of_files, of_packages
from swarmlet.addons.scan.filesystem import Tree, merge, read_images, read_layer
from swarmlet.addons.scan.packages import Package, size_limit
from swarmlet.images.document import DOCUMENT_BYTES_MAX
from swarmlet.images.errors import BadArchive, BadLayer
from swarmlet.images.tarstream import show
from tests.images.making import (
    Part,
    directory,
    docker_archive,
    hard_link,
    make_image,
    member,
    symlink,
    tar_of,
)

RELEASE = ("usr/lib/os-release", b"ID=debian\n")


def tree_of(*layers: tuple[Part, ...]) -> Tree:
    read = [io.BytesIO(gzip.compress(tar_of(*parts))).read for parts in layers]
    return merge([read_layer(one, size_limit, digests=True) for one in read])


def test_layers_hide_what_is_below() -> None:
    base = (
        directory("a"),
        ("a/old", b"1"),
        ("a/kept", b"1"),
        directory("b"),
        ("b/gone", b"1"),
        directory("c"),
        ("c/gone", b"1"),
        directory("d"),
        ("d/gone", b"1"),
    )
    above = (("a/.wh.old", b""), ("b/.wh..wh..opq", b""), ("b/new", b"2"), ("c", b"a file now"))
    tree = tree_of(base, (*above, (".wh.d", b"")))
    assert sorted(map(show, tree)) == ["/a", "/a/kept", "/b", "/b/new", "/c"]


def test_only_what_is_read_is_kept() -> None:
    tree = tree_of((RELEASE, ("data", b"x" * 1000), hard_link("etc/os-release", RELEASE[0])))
    assert {show(path): node.content for path, node in tree.items()} == {
        "/usr/lib/os-release": b"ID=debian\n",
        "/data": None,
        "/etc/os-release": b"ID=debian\n",
    }


def test_differences_of_files() -> None:
    old = tree_of(
        (directory("a"), ("a/1", b"1"), ("same", b"1"), ("text", b"1"), symlink("l", "a"))
    )
    new = tree_of(
        (
            ("same", b"1"),
            ("text", b"2"),
            (member("mode", mode=0o600), b""),
            directory("n"),
            directory("n/m"),
            ("n/m/1", b"1"),
            symlink("l", "n"),
        )
    )
    changes = [("D", "/a"), ("C", "/l"), ("A", "/mode"), ("A", "/n"), ("C", "/text")]
    assert list(of_files(old, new)) == changes


def test_differences_of_packages() -> None:
    old = [Package("deb", "curl", "7.1"), Package("deb", "gone", "1"), Package("npm", "x", "1")]
    new = [Package("deb", "curl", "7.2"), Package("npm", "x", "1"), Package("npm", "x", "2")]
    assert list(of_packages(old, new)) == [
        ("C", "curl 7.1 -> 7.2"),
        ("D", "gone 1"),
        ("C", "x 1 -> 1, 2"),
    ]


def test_an_archive_of_docker_save() -> None:
    layer = tar_of(RELEASE)
    made = make_image(layer, compress=False)
    archive = docker_archive(made.config, [layer], "shop:1")
    [image] = read_images(
        [archive[at : at + 700] for at in range(0, len(archive), 700)], size_limit
    )
    assert (f"sha256:{image.id}", image.names) == (made.id, ("shop:1",))
    assert list(map(show, image.tree)) == ["/usr/lib/os-release"]
    with pytest.raises(BadArchive, match="holds no image"):
        read_images([tar_of(("a", b"1"))], size_limit)


def test_a_document_that_is_nested_without_end_is_named() -> None:
    with pytest.raises(BadLayer, match=r"manifest\.json of the archive cannot be read"):
        read_images([tar_of(("manifest.json", b"[" * 200_000))], size_limit)


def test_only_the_lists_of_an_archive_may_be_longer_than_a_document() -> None:
    long = b"[]".ljust(DOCUMENT_BYTES_MAX + 1)
    with pytest.raises(BadArchive, match="holds no image"):
        read_images([tar_of(("manifest.json", long), ("index.json", long))], size_limit)
    with pytest.raises(BadArchive, match="too long"):
        read_images([tar_of(("config.json", long))], size_limit)


def test_a_huge_package_list_is_refused_before_it_is_read() -> None:
    entry = tarfile.TarInfo("var/lib/dpkg/status")
    entry.size = 1 << 30
    with pytest.raises(BadLayer, match=r"status is too large .* over 32 MiB"):
        read_layer(io.BytesIO(entry.tobuf()).read, size_limit, digests=False)
