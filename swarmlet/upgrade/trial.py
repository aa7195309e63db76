"""Starts a version once, and makes it the current one only if its daemon becomes healthy.

As a boot loader does with a new kernel. The request for that one start is a link in the run
directory. The service starts the current version as always, which takes the request and executes
the other version in its place. Whatever ends that process, the next start is the current version's.

The daemon is judged from outside, through Docker's API, and by what the leader says of the node.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
lazy import select
lazy import signal
lazy import subprocess
lazy import time

from swarmlet.client.sync import Client, ClientError
lazy from swarmlet.files.trees import remove_all
lazy from swarmlet.runtime import syscalls
lazy from swarmlet.upgrade.layout import CURRENT, Installation, UpgradeError

#: In the run directory. It holds the link REQUEST, which the daemon renames to its process ID.
FOLDER, REQUEST = "trial", "next"
#: Seconds between two looks, and for one answer of the daemon.
LOOK_SECONDS, ANSWER_SECONDS = 0.5, 20.0
#: Seconds between SIGTERM and SIGKILL, as the unit has it.
STOP_SECONDS = 30.0
#: Seconds for the init system to start a daemon again, and for the old version to answer then.
RESTART_SECONDS = 300.0


def start_requested_version(run_dir: Path) -> None:
    """Execute this command line with the version that is to be tried, if there is one."""
    taken = run_dir / FOLDER / str(os.getpid())
    with suppress(OSError):
        taken.with_name(REQUEST).rename(taken)
        program = taken.readlink()
        os.execv(program, [str(program), *sys.argv[1:]])


def switch(
    installation: Installation,
    version: str,
    run_dir: Path,
    *,
    restart: Callable[[], None],
    timeout: float,
    monitor: float,
) -> None:
    """Have the daemon run *version*, which is unpacked. *restart* makes the present daemon end.

    Raises:
        UpgradeError: the node is on the version that it had.
    """
    program = installation.tree(version) / "bin/swarmlet"
    _check_program(program, timeout)
    health = Health(run_dir)
    folder = run_dir / FOLDER
    remove_all(folder)
    folder.mkdir(mode=0o700)
    try:
        (folder / REQUEST).symlink_to(program)
        restart()
        pid = _wait_for_start(folder)
    finally:
        remove_all(folder)
    with closing(Process(pid)) as daemon:
        try:
            _watch(daemon, lambda: health.problem(version), timeout, monitor)
            installation.point(CURRENT, version)
        except (UpgradeError, OSError) as exc:
            daemon.stop()
            old = installation.version_at(CURRENT)
            _wait_for_return(health, old)
            raise UpgradeError(f"{exc}, so the node went back to {old}") from exc


class Health:
    """Notes what works on a node, to expect the same of the next daemon and no more."""

    def __init__(self, run_dir: Path) -> None:
        self._client = Client(str(run_dir / "swarmlet.sock"), seconds=ANSWER_SECONDS)
        self._node = ""  # its ID, if the leader sees it ready
        self._tasks: set[str] = set()
        #: With autolock, a manager needs it after each start. It stays in this process's memory.
        self._unlock_key = ""
        with suppress(ClientError):
            swarm = self._client.get("/info")["Swarm"]
            if swarm["LocalNodeState"] != "active":
                return
            if swarm["ControlAvailable"]:
                self._unlock_key = self._client.get("/swarm/unlockkey")["UnlockKey"]
            if not self._problem_of_node(swarm["NodeID"]):
                self._node = swarm["NodeID"]
                states = self._task_states()
                self._tasks = {task for task, state in states.items() if state == "running"}

    def problem(self, version: str) -> str:
        """What is wrong with the daemon, which should be of *version*; "" if nothing is."""
        try:
            self._client.get("/containers/json")
            is_locked = self._client.get("/info")["Swarm"]["LocalNodeState"] == "locked"
            if is_locked and self._unlock_key:
                self._client.post("/swarm/unlock", {"UnlockKey": self._unlock_key})
            if not self._node:
                return ""
            return self._problem_of_node(self._node, version) or self._problem_of_tasks()
        except ClientError as exc:
            return str(exc).partition(";")[0]  # the rest is advice for somebody at a terminal
        except (LookupError, TypeError) as exc:
            return f"it gives answers that cannot be read ({exc!r})"

    def _problem_of_node(self, node: str, version: str = "") -> str:
        self._client.warning = ""
        seen = self._client.get(f"/nodes/{node}")
        if self._client.warning:
            return "it reaches no leader"
        if version and seen["Description"]["Engine"]["EngineVersion"] != version:
            return "it has not connected to the leader"
        if seen["Status"]["State"] != "ready":
            return f"the leader sees it as {seen['Status']['State']}"
        if seen.get("ManagerStatus", {}).get("Reachability") == "unreachable":
            return "it does not take part as a manager"
        return ""

    def _problem_of_tasks(self) -> str:
        """A single task may fail for reasons of its own, so only the loss of all counts."""
        states = {state for task, state in self._task_states().items() if task in self._tasks}
        is_well = "running" in states or states <= {"complete", "shutdown"}
        return "" if is_well else "none of its tasks is running any more"

    def _task_states(self) -> dict[str, str]:
        tasks = self._client.get("/tasks", filters={"node": [self._node]})
        return {task["ID"]: task["Status"]["State"] for task in tasks}


class Process:
    """A daemon, held by a pidfd so that no later process with its ID is taken for it."""

    def __init__(self, pid: int) -> None:
        self._pidfd: int | None = None
        with suppress(ProcessLookupError):
            self._pidfd = syscalls.pidfd_open(pid)

    def has_ended(self, within: float = 0.0) -> bool:
        return self._pidfd is None or bool(select.select([self._pidfd], [], [], within)[0])

    def stop(self) -> None:
        """End it. Its init system starts the next one."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            if self._pidfd is not None:
                with suppress(ProcessLookupError):
                    syscalls.pidfd_send_signal(self._pidfd, number)
            if self.has_ended(STOP_SECONDS):
                return

    def close(self) -> None:
        if self._pidfd is not None:
            os.close(self._pidfd)


def _check_program(program: Path, timeout: float) -> None:
    """A version that cannot even say its name is not worth a restart."""
    try:
        done = subprocess.run(  # noqa: TID251 (a process of its own)
            [program, "--version"], capture_output=True, timeout=timeout, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as exc:
        raise UpgradeError(f"the new version does not run on this host: {exc}") from exc
    if done.returncode:
        said = done.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise UpgradeError(f"the new version does not run on this host: {said or done.returncode}")


def _wait_for_start(folder: Path) -> int:
    for _ in _looks(RESTART_SECONDS):
        for name in os.listdir(folder):
            if name.isdigit():
                return int(name)
    raise UpgradeError("the daemon was not started again; its init system must restart it")


def _watch(daemon: Process, problem: Callable[[], str], timeout: float, monitor: float) -> None:
    """Return when there has been no *problem* for *monitor* seconds. Raises UpgradeError."""
    last, healthy_since = "", None
    for now in _looks(timeout + monitor):
        found = problem()
        if daemon.has_ended():
            raise UpgradeError("the new daemon ended (see `journalctl -u swarmlet` there)")
        if found:
            last, healthy_since = found, None
        elif now - (healthy_since := healthy_since or now) >= monitor:
            return
    raise UpgradeError(f"the new daemon was not healthy within {timeout:g} seconds ({last})")


def _wait_for_return(health: Health, version: str) -> None:
    """See to it that the old daemon starts, and unlock it."""
    # The unit does not restart a daemon that says that its settings are wrong.
    revive = "! systemctl -q is-failed swarmlet || systemctl --no-block start swarmlet"
    for _ in _looks(RESTART_SECONDS):
        subprocess.call(["sh", "-c", revive], stderr=subprocess.DEVNULL)
        if not health.problem(version):
            return


def _looks(seconds: float) -> Iterator[float]:
    """Yield the time, again and again for so many *seconds*."""
    deadline = time.monotonic() + seconds
    while (now := time.monotonic()) < deadline:
        yield now
        time.sleep(LOOK_SECONDS)  # noqa: TID251 (a process of its own)
