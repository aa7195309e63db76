"""Runs the process with which a host in no swarm enrolls at a hub (addons/fleet/machine.py)."""

from __future__ import annotations

import os
from collections.abc import Callable
from functools import partial

import trio

from swarmlet.daemon.config import Settings
lazy from swarmlet.runtime.helperprocess import Program, stop_helper, supervise

NAME = "enrollment"
#: cloud-init may write it after the daemon has started.
FILE = "/etc/swarmlet/enroll.toml"
#: Looked for only when the daemon starts, since each look would mount a partition on demand.
BOOT_FILES = "/boot/firmware/enroll.toml", "/boot/efi/enroll.toml", "/boot/enroll.toml"
LOOK_SECONDS = 3.0


async def enroll_if_asked(settings: Settings, is_in_swarm: Callable[[], bool]) -> None:
    folder, run_dir = settings.state_dir / NAME, settings.run_dir
    on_boot = [path for path in BOOT_FILES if await trio.Path(path).exists()]

    def arguments() -> tuple[str, ...]:
        has_file = not is_in_swarm() and any(map(os.path.exists, (FILE, *on_boot)))
        if has_file or (folder / "work.json").exists():
            return "machine", str(settings.socket_path), str(folder), FILE, *on_boot
        return ()

    async def stop() -> None:
        await stop_helper(run_dir, NAME)
        (run_dir / "swarmlet.issue").unlink(missing_ok=True)  # its code on the console

    wait = partial(trio.sleep, LOOK_SECONDS)
    while not (arguments() or (run_dir / "helpers" / NAME).exists()):
        await wait()
    await supervise(run_dir, Program(NAME, "swarmlet.addons.fleet"), arguments, wait, stop)
