"""A prune of builds removes what it is asked to, and no more."""

from __future__ import annotations

import json
import math
import shutil
from pathlib import Path
from unittest.mock import Mock
from urllib.parse import quote

import pytest

from swarmlet.build.usage import CACHES, CONTEXTS, KINDS, STEPS, Pruning, kinds_of
from swarmlet.images.builds import Builds, Done
from swarmlet.images.manifest import Descriptor
from swarmlet.images.reference import Digest
from tests.build.test_buildkit import PLUGINS, needs_buildx
from tests.engine.box import box

#: Ages and sizes.
FOUND = [(10.0, 100), (30.0, 100), (20.0, 100)]


@pytest.mark.parametrize(
    ("asked", "age"),
    [
        (Pruning(), 0),
        (Pruning(older_than=15), 15),
        (Pruning(reserved_bytes=300), math.inf),
        (Pruning(reserved_bytes=250), 30),
        (Pruning(used_bytes_max=100), 20),
        (Pruning(used_bytes_max=100, reserved_bytes=200), 30),
        (Pruning(used_bytes_max=100, older_than=25), 30),
        (Pruning(free_bytes_min=1000), math.inf),
        (Pruning(free_bytes_min=1150), 20),
        (Pruning(free_bytes_min=9000), 10),
    ],
)
def test_the_oldest_goes_until_the_bounds_hold(asked: Pruning, age: float) -> None:
    assert asked.age_limit(FOUND, used=300, free=1000) == age


@pytest.mark.parametrize(
    ("conditions", "kinds"),
    [
        ([""], KINDS),
        (["inuse==false"], KINDS),
        (["type==exec.cachemount"], [CACHES]),
        (["type!=exec.cachemount"], [STEPS, CONTEXTS]),
        (["id~=steps"], [STEPS]),
        (["type=regular", "id=caches"], []),
        (["label=a=b"], []),
        (["description~=apt"], []),
    ],
)
def test_conditions_choose_kinds(conditions: list[str], kinds: list[str]) -> None:
    assert kinds_of(conditions) == set(kinds)


def test_steps_may_take_a_tenth_of_the_disk_however_many_keys_they_have(tmp_path: Path) -> None:
    builds = Builds(tmp_path, Mock(), Mock())
    size = shutil.disk_usage(tmp_path).total * 3 // 100
    for number in range(4):
        done = Done(Descriptor(Digest(f"sha256:{number}"), size, ""), None, None, "")
        builds.remember(f"key {number}", done)
        builds.remember(f"recipe {number}", done)
    assert len(builds.forget()) == 1
    assert (len(builds), builds.size()) == (6, 3 * size)


@pytest.mark.parametrize("besides", [(), ("sha256:blob", "chain 4")])
def test_layer_on_several_bases_is_unpacked_and_counted_for_each(
    tmp_path: Path, besides: tuple[Digest, ...]
) -> None:
    size = shutil.disk_usage(tmp_path).total * 3 // 100
    builds = Builds(tmp_path, Mock(), Mock(find=lambda _: Mock(size=size)))
    blob = Descriptor(Digest("sha256:blob"), 7, "")
    for number in range(5):
        for key in ("key", "recipe"):
            builds.remember(f"{key} {number}", Done(blob, None, Digest(f"chain {number}"), ""))
    builds.forget(besides=besides)
    assert len(builds.chains() - set(besides)) == 3
    assert builds.size(besides) == 3 * size + (0 if besides else blob.size)


@pytest.mark.level5
@needs_buildx
async def test_each_client_is_heard() -> None:
    async with box() as b:
        folder = Path(b.lab.folder) / "shop"
        shutil.copytree(PLUGINS, folder / "home/.docker/cli-plugins")
        buildx = "env", f"HOME={folder}/home", "docker", "buildx"
        (folder / "Dockerfile").write_text(
            "FROM busybox AS a\nRUN --mount=type=cache,target=/c seq 9999 | tee /c/a > /a\n"
            "FROM busybox\nCOPY --from=a /etc/group /\n"
        )

        async def kept() -> list[str]:
            rows = [row.split() for row in (await b.host.run(*buildx, "du")).stdout.splitlines()]
            found = [row[0] for row in rows if row[1] == "true" and row[2] != "0B"]
            told = json.loads((await b.host.api("GET", "/system/df")).body)["BuildCache"]
            assert sorted(row["ID"] for row in told if row["Size"]) == sorted(found)
            return sorted(found)

        async def by_api(query: str) -> None:
            assert (await b.host.api("POST", f"/build/prune?{query}")).status == 200

        await b.swarmlet("build", str(folder))
        for flags in (("--filter", "until=1h"), ("--keep-storage", "1g")):
            await b.host.run(*buildx, "prune", "-f", *flags)
            await b.swarmlet("builder", "prune", "-f", *flags)
        await b.docker("system", "prune", "-f", "--filter", "label=a")
        await by_api("max-used-space=1000000000")
        assert await kept() == ["caches", "contexts", "steps"]
        await b.host.run(*buildx, "prune", "-f", "--filter", "type=exec.cachemount")
        assert await kept() == ["contexts", "steps"]
        await b.swarmlet("build", "--no-cache", str(folder))
        await by_api("filters=" + quote(json.dumps({"type": ["regular"]})))
        assert await kept() == ["caches", "contexts"]
        await b.swarmlet("builder", "prune", "-f", "--keep-storage", "1k")
        assert await kept() == ["contexts"]
        await b.swarmlet("builder", "prune", "-f")
        assert await kept() == []
