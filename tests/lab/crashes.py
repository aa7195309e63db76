"""A scenario whose daemons are killed on its way, before each change to their host."""

from __future__ import annotations

import json
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any

import trio

from tests.lab.host import DEATH_SECONDS, Host
from tests.lab.leftovers import look
from tests.lab.waiting import eventually
from tests.seeds import some_of

DYING = Path(__file__).with_name("dying.py")
#: Changes of which a common run chooses so many.
FEW = 3


class Died(Exception):
    """The daemon did not answer any more."""


async def call(host: Host, method: str, target: str, body: object = None) -> Any:
    """Ask the daemon; raise Died when it is dead, AssertionError when it refuses."""
    try:
        answer = await host.api(method, target, json.dumps(body).encode() if body else b"")
    except (OSError, trio.BrokenResourceError, trio.ClosedResourceError) as failure:
        assert host.daemon is not None
        with trio.move_on_after(DEATH_SECONDS):
            await host.daemon.wait()
            raise Died from failure
        raise
    assert answer.status < 400, (method, target, answer.body)
    return json.loads(answer.body) if answer.body else None


async def start_dying(host: Host, folder: Path) -> None:
    """Start a daemon that heeds the orders in *folder*: dying.py."""
    program = [sys.executable, "-P", str(DYING), str(folder)]
    await host.start_daemon(command=[*program, *host.daemon_argv()[1:]])
    await host.wait_ready()


@asynccontextmanager
async def dying(host: Host, change: int) -> AsyncIterator[Path]:
    """Within the block the host's daemon dies before *change*; afterwards a common one runs."""
    folder = host.folder / "dying"
    (folder / "armed").unlink(missing_ok=True)
    await host.stop_daemon(9)
    await start_dying(host, folder)
    (folder / "armed").write_text(f"{change}")
    yield folder / "changes"
    if host.daemon and host.daemon.code is None:
        await host.stop_daemon(9)
    await host.start_daemon()
    await host.wait_ready()


async def picture(host: Host) -> set[str]:
    """What a container could leave: all but processes, whose pids differ, on host and disk."""
    here = await look(host) - host.baseline  # a mount of the machine's may go meanwhile
    # What a daemon had in hand when it was killed stays known until the host reboots.
    here -= {f"file {host.run_dir}/ends.json"}
    found = [entry for entry in here if not entry.startswith("process")]
    for folder in ("containers", "local/containers"):
        place = host.state_dir / folder
        found += [f"state {path}" for path in place.iterdir()] if place.exists() else []
    found += [f"volume {path.name}" for path in host.state_dir.glob("volumes/*")]
    names = {path.name.removesuffix("-wal") for path in host.state_dir.glob("*")}
    return {*found, *(f"file {name}" for name in names)}


def is_of_one(found: set[str]) -> bool:
    """Whether there are one container's folders and network; those of networks have an @."""
    folders = {Path(one).name for one in found if one.startswith("state")}
    places = [one for one in found if one.startswith("mount") and "/netns/" in one]
    return len(folders) == 1 and len([one for one in places if "@" not in one]) == 1


async def picture_at_rest(host: Host) -> set[str]:
    """With one container, once nothing changes: what others had goes a moment after them."""
    seen = set[str](), await picture(host)

    async def look() -> set[str]:
        nonlocal seen
        seen = seen[1], await picture(host)
        return seen[1]

    return await eventually(
        look, until=lambda found: found == seen[0] and is_of_one(found), every=1.0
    )


async def for_each_change(
    host: Host, scenario: Callable[[], Awaitable[None]], after: Callable[[], Awaitable[None]]
) -> None:
    """Tell *scenario* to daemons that die on its way; *after* says what must hold then.

    One more container runs all the time, and must not notice.
    """
    await scenario()  # also what is made once: the image is unpacked, the groups have a parent
    [neighbour] = host.main_pids()
    before = await picture_at_rest(host)
    async with dying(host, -1) as changes:
        await scenario()
        count = int(changes.read_text())
    assert count > 30, "the daemon changes more than that"
    await after()
    for change in some_of(count, FEW):
        print(f"killed before change {change} of {count}", flush=True)
        async with dying(host, change):
            with suppress(Died):
                await scenario()
        await after()

        async def differences() -> list[str]:
            return sorted(before ^ await picture(host))

        await eventually(differences, until=lambda found: not found)
        assert host.main_pids() == [neighbour], "somebody else's container"


async def wait_containers(host: Host, count: int) -> None:
    """Wait until so many run. Raises Died when the daemon does before."""

    async def look() -> int:
        if host.daemon is None or host.daemon.code is not None:
            return -1
        return len(host.main_pids())

    if await eventually(look, until=lambda found: found in (count, -1)) < 0:
        raise Died
