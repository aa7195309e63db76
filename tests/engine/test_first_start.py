"""What a container finds at its first start, and what a later start leaves as it is."""

from __future__ import annotations

import errno
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
import trio

from swarmlet.api.convert.mounts import read_bind, read_tmpfs
from swarmlet.engine.container import Container
from swarmlet.engine.engine import Engine
from swarmlet.engine.errors import LocalError
from swarmlet.engine.files.archives import stat_path
from swarmlet.engine.files.rootfs import look
from swarmlet.engine.records import ContainerConfig, DeviceRequest
from swarmlet.model import Ulimit
from tests.engine.engines import open_engine

pytestmark = pytest.mark.level4


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[Engine]:
    async with open_engine(tmp_path) as (engine, _, _nursery):
        yield engine


async def create(engine: Engine, script: str, *binds: str, **more: Any) -> Container:
    mounts = tuple(read_bind(text, "-v") for text in binds)
    usual: dict[str, Any] = {"image": "busybox", "network": "none", "mounts": mounts}
    return await engine.create(ContainerConfig(command=("sh", "-c", script), **usual | more))


async def succeeds(engine: Engine, container: Container) -> bool:
    ended = engine.waiter(container, "next-exit")
    await engine.start(container)
    return await ended() == 0


async def test_a_volume_is_filled_once(engine: Engine, monkeypatch: pytest.MonkeyPatch) -> None:
    app = await create(engine, "true", "empty:/tmp", "site:/var/www")
    empty, site = engine.volumes.data("empty"), engine.volumes.data("site")
    os.chown(empty, 5, 6)
    (site / "index.html").unlink()
    assert await succeeds(engine, app)
    assert (empty.stat().st_uid, os.listdir(site)) == (5, [])

    assert await succeeds(engine, await create(engine, "true", volumes_from=(app.name,)))
    assert (empty.stat().st_uid, os.listdir(site)) == (5, []), "a borrower brings nothing"

    # The first start makes up for a creation that could not fill it.
    with monkeypatch.context() as patch:
        patch.setattr(
            "swarmlet.engine.volumes.prepare.fill_volume",
            Mock(side_effect=OSError(errno.ENOSPC, "full")),
        )
        late = await create(engine, "rm /var/www/index.html", "late:/var/www")
    assert [await succeeds(engine, late) for _ in range(2)] == [True, False]


async def test_of_mounted_volumes_only_a_tmpfs_is_filled_again(
    engine: Engine, tmp_path: Path
) -> None:
    (tmp_path / "disk").mkdir()
    for kind, options, again in (
        ("disk", {"type": "none", "o": "bind", "device": str(tmp_path / "disk")}, False),
        ("memory", {"type": "tmpfs", "device": "tmpfs"}, True),
    ):
        await engine.create_volume(kind, labels={}, options=options)
        app = await create(engine, "rm /var/www/index.html", f"{kind}:/var/www")
        try:
            assert [await succeeds(engine, app) for _ in range(2)] == [True, again]
        finally:
            await engine.remove(app, force=True)
            await engine.remove_volume(kind)


async def test_who_shares_a_network_has_the_same_files_for_names(
    engine: Engine, tmp_path: Path
) -> None:
    def etc(container: Container, name: str) -> Path:
        assert container.state is not None
        return Path(f"/proc/{container.state.pid}/root/etc/{name}")

    async def run(*binds: str, **more: Any) -> Container:
        container = await create(engine, "exec sleep 1000", *binds, **more)
        await engine.start(container)
        return container

    own = tmp_path / "own"
    own.write_text("its own")
    vpn = await run()
    app = await run(network=f"container:{vpn.id}")
    behind = await run(f"{own}:/etc/hosts", network=f"container:{app.id}", read_only=True)
    for name in ("resolv.conf", "hosts"):
        etc(vpn, name).write_text("changed")
        assert etc(app, name).read_text() == "changed"
    assert etc(behind, "resolv.conf").read_text() == "changed"
    assert etc(behind, "hosts").read_text() == "its own"
    with pytest.raises(OSError, match="Read-only"):
        etc(behind, "resolv.conf").write_text("for all")

    # A network may outlast a restart of its owner, and so do those that are in it.
    with etc(app, "resolv.conf").open() as held:
        for other in (behind, app):
            await engine.remove(other, force=True)
        await engine.restart(vpn, grace=0)
        etc(vpn, "resolv.conf").write_text("again")
        assert held.read() == "again"
    await engine.remove(vpn, force=True)


async def test_files_can_be_copied_to_the_working_directory_before_a_start(engine: Engine) -> None:
    script = "test -d new -a $(stat -c %a .) = 755 && cd / && rm -r /job"
    app = await create(engine, script, directory="/job/here")
    async with engine.files(app) as subject:
        await stat_path(subject, "/job/here/")
    async with engine.files(app, writes=True) as subject:
        look(subject.view, lambda root: os.mkdir("job/here/new", dir_fd=root), writes=True)
    assert await succeeds(engine, app)
    async with engine.files(app) as subject:
        with pytest.raises(LocalError):
            await stat_path(subject, "/job")


async def test_a_relative_volume_of_an_image_is_below_the_root(engine: Engine) -> None:
    app = await create(engine, "test -d /data", "named:/kept", volumes=("data", "kept/", "[/x]"))
    assert [point.target for point in app.record.config.mounts] == ["/kept", "/data", "/[/x]"]
    assert await succeeds(engine, app)


async def test_rare_options_that_docker_takes(engine: Engine) -> None:
    script = """
        test $(stat -c %t:%T /dev/random) = 1:9 &&
        grep -E 'file locks +7 +9' /proc/self/limits &&
        grep ' /tmp .* shared:' /proc/self/mountinfo
    """
    for users in ("host", "private") if engine.supervisor.host.user_namespaces else ("host",):
        app = await create(
            engine,
            script,
            devices=(DeviceRequest("/dev/urandom", "/dev/random"),),
            ulimits=(Ulimit(name="locks", soft=7, hard=9),),
            mounts=(read_tmpfs("/tmp", "shared"), read_tmpfs("/run", "rslave")),
            userns=users,
        )
        assert await succeeds(engine, app)


async def test_one_that_joins_the_hosts_network_has_a_copy_of_its_names(
    engine: Engine, tmp_path: Path
) -> None:
    """`cp` reads that copy once the container has stopped."""
    first = await create(engine, "exec sleep 1000", network="host")
    await engine.start(first)
    second = await create(engine, "exec sleep 1000", network=f"container:{first.id}")
    await engine.start(second)
    (copy,) = await trio.Path(tmp_path).glob(f"**/{second.id}/hosts")
    assert await copy.read_text() == await trio.Path("/etc/hosts").read_text()
    for container in (second, first):
        await engine.remove(container, force=True)
