"""`docker images`: which are listed, and by which names."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmlet.api.host.images import _is_meant, _read_pattern, chooser, newest_first
from swarmlet.http.exchange import ApiError
from swarmlet.images.errors import ImageNotFound
from swarmlet.images.manifest import Platform
from swarmlet.images.reference import Digest
from swarmlet.images.usage import ImageSummary

NOW = 1_000_000.0


def image(created_at: float, *names: str, **labels: str) -> ImageSummary:
    digest = Digest(f"sha256:{created_at:064.0f}")
    bare = tuple(sorted({name.rpartition(":")[0] or name for name in names}))
    tags = tuple(name for name in names if ":" in name)
    platform = Platform("linux", "amd64")
    return ImageSummary(digest, digest, tags, 1, None, created_at, labels, platform, bare)


ALL = [
    image(100, "alpine:latest", "old-a:1", "old-a:2"),
    image(200, "busybox:latest", "old-b:latest", shop="one"),
    image(300, "reg:5000/team/old-c:1", shop="two"),
    image(400),
    image(500, "fetched"),  # for a task, by its digest
]


def listed(**filters: list[str]) -> list[tuple[str, ...]]:
    def created_at(text: str) -> float:
        for one in ALL:
            if text in one.references:
                return one.created_at
        raise ImageNotFound(text)

    given = {name: tuple(values) for name, values in filters.items()}
    return [one.references for one in newest_first(map(chooser(given, created_at, NOW), ALL))]


EVERY = [(), (), ALL[2].references, ALL[1].references, ALL[0].references]


@pytest.mark.parametrize(
    ("filters", "expected"),
    [
        ({}, EVERY),
        ({"reference": ["old-*"]}, [("old-b:latest",), ("old-a:1", "old-a:2")]),
        ({"reference": ["old-a:1"]}, [("old-a:1",)]),
        ({"reference": ["old-a", "busybox:*"]}, [("busybox:latest",), ("old-a:1", "old-a:2")]),
        ({"reference": ["*"]}, [(), *EVERY[3:]]),
        ({"reference": ["*/*/old-?"]}, [("reg:5000/team/old-c:1",)]),
        ({"reference": ["[^a-n]*:[0-9]"]}, [("old-a:1", "old-a:2")]),
        ({"reference": ["none"]}, []),
        ({"reference": [f"old-b@{ALL[1].digest}"]}, [()]),
        ({"reference": [f"old-b@{ALL[0].digest}"]}, []),
        ({"before": ["busybox:latest"]}, EVERY[4:]),
        ({"since": ["busybox:latest"]}, EVERY[:3]),
        ({"since": ["alpine:latest"], "before": ["reg:5000/team/old-c:1"]}, EVERY[3:4]),
        ({"until": ["250"]}, EVERY[3:]),
        ({"until": [f"{NOW - 150:.0f}s"]}, EVERY[4:]),
        ({"label": ["shop"]}, EVERY[2:4]),
        ({"label": ["shop=one"]}, EVERY[3:4]),
        ({"dangling": ["true"]}, EVERY[:2]),
        ({"dangling": ["false"]}, EVERY[2:]),
    ],
)
def test_each_filter_as_docker_reads_it(
    filters: dict[str, list[str]], expected: list[tuple[str, ...]]
) -> None:
    assert listed(**filters) == expected


@pytest.mark.parametrize("pattern", ["[", "[a", "a\\", "[]a]", "[-a]", "[a-", "[^"])
def test_a_broken_pattern_is_refused(pattern: str) -> None:
    with pytest.raises(ApiError, match="syntax error in pattern"):
        listed(reference=[pattern])


def test_what_is_neither_true_nor_false_is_refused() -> None:
    """`prune --filter dangling=yes` would otherwise mean false, and take every image."""
    with pytest.raises(ApiError, match="dangling=yes"):
        listed(dangling=["yes"])
    with pytest.raises(ImageNotFound):
        listed(before=["nosuch"])


NAMES = st.text("ab/-", min_size=1, max_size=8)


@given(NAMES, NAMES)
def test_stars_stand_for_all_but_a_slash(name: str, begin: str) -> None:
    assert _is_meant(name, [_read_pattern(name)])
    assert _is_meant(f"{begin}{name}", [_read_pattern(f"{begin}*")]) is ("/" not in name)
    assert _is_meant(f"{begin}{name}", [_read_pattern(f"*{name}")]) is ("/" not in begin)


def test_no_pattern_takes_long() -> None:
    assert not _is_meant("a" * 250, [_read_pattern("*a" * 200 + "b")])


def test_of_images_with_one_time_the_last_to_come_is_first() -> None:
    came = [image(100, "base:1"), image(100, "built:1")]
    assert newest_first(came) == came[::-1]
