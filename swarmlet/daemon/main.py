"""Start and stop: directories, log, signals, the service manager."""

from __future__ import annotations

import fcntl
import logging
import os
import signal
import stat
import sys
from contextlib import suppress
from pathlib import Path
from typing import IO

import trio

from swarmlet.daemon import hostshutdown, memory, sdnotify
from swarmlet.daemon.config import Settings
from swarmlet.daemon.daemon import IMAGES_FOLDER, Daemon
from swarmlet.daemon.dns import Lookups
from swarmlet.daemon.gatewaysubnet import settle_gateway
from swarmlet.daemon.latemodules import keep_late_modules
from swarmlet.daemon.memory import give_back_free_memory, look_at_all_seldom, look_at_what_is_new
from swarmlet.daemon.preflight import (
    check_copy,
    check_file_systems,
    leave_private_namespaces,
    wait_for_state_disks,
)
from swarmlet.daemon.stackdump import whereabouts
from swarmlet.util.boundary import Boundary
from swarmlet.util.waiting import limit_unsent

logger = logging.getLogger(__name__)

#: Seconds that everything gets to finish after SIGTERM.
GRACE = 10.0
#: Seconds of silence after which the loop counts as hanging. What takes it a tenth of a second
#: took a small board whose disk was busy half a minute, and it was killed again and again.
HANGS_AFTER = 300.0
LOCK = "lock"


def main(settings: Settings) -> None:
    memory.keep_little()
    _forget_caller()
    _set_up_log(settings.log_level)
    leave_private_namespaces()
    check_file_systems()
    wait_for_state_disks(settings.state_dir, settings.state_dir / LOCK)
    make_private(settings.state_dir)
    settings.run_dir.mkdir(mode=0o755, parents=True, exist_ok=True)
    lock = _take_lock(settings)
    if flaw := check_copy(settings.state_dir / LOCK, settings.state_dir / IMAGES_FOLDER / "layers"):
        logger.warning("state directory badly copied reason=%s", flaw)
    boundary = Boundary(settings.run_dir)
    boundary.watch_signals()
    look_at_what_is_new()
    limit_unsent()
    try:
        trio.run(_serve, settings, boundary)
    except BaseException as exc:
        boundary.blame(exc)
        raise
    finally:
        lock.close()


def _forget_caller() -> None:
    """Undo what a process inherits from the shell or service manager that starts it."""
    # With 077 the socket's group could not reach it; with 0 anybody could write among the
    # namespaces of containers.
    os.umask(0o022)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # while it is ignored, no exit code arrives


def make_private(folder: Path) -> None:
    """Let only this user look into *folder*, also if it was there before.

    Volumes and images hold what containers put there, programs with the set-user-ID bit too: any
    user of the host who reached one could run it as root.
    """
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    # Every file of an image, a container or a volume would inherit it, and no umask would count.
    with suppress(OSError):  # it has none
        os.removexattr(folder, "system.posix_acl_default")
    found = folder.stat()
    try:
        if found.st_uid != os.geteuid():
            os.chown(folder, os.geteuid(), os.getegid())
        if stat.S_IMODE(found.st_mode) != stat.S_IRWXU:
            folder.chmod(stat.S_IRWXU)
    except OSError as exc:  # a disk that turned read-only, or a file system without modes
        logger.warning(
            "state directory not made private directory=%s reason=%s: see that no other user of "
            "this host can look into it",
            folder,
            exc,
        )


def _set_up_log(level: str) -> None:
    """One line a transition on stderr; the journal adds the time when it is the reader."""
    under_journal = bool(os.environ.get("JOURNAL_STREAM"))
    line = "%(levelname)s %(name)s %(message)s"
    logging.basicConfig(
        stream=sys.stderr,
        level=level.upper(),
        format=line if under_journal else f"%(asctime)s.%(msecs)03d {line}",
        datefmt="%Y-%m-%dT%H:%M:%S",
    )


def _take_lock(settings: Settings) -> IO[str]:
    """One daemon a state directory. Raises OSError."""
    path = settings.state_dir / LOCK
    file = open(path, "a")  # noqa: SIM115 (held while the daemon lives)
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as exc:
        file.close()
        raise OSError(
            exc.errno,
            f"another daemon runs with {settings.state_dir}: stop it, or give this one "
            "another --state-dir",
        ) from exc
    return file


async def _serve(settings: Settings, boundary: Boundary) -> None:
    systemd = sdnotify.Supervisor.from_environment(os.environ)
    daemon = Daemon(settle_gateway(settings), boundary)
    async with trio.open_nursery() as nursery:
        trio.socket.set_custom_hostname_resolver(Lookups(nursery))
        await nursery.start(_answer_signals)
        await nursery.start(_wait_for_signal, daemon, systemd, nursery.cancel_scope)
        nursery.start_soon(systemd.feed_watchdog, HANGS_AFTER)
        nursery.start_soon(look_at_all_seldom)
        nursery.start_soon(give_back_free_memory)
        await nursery.start(daemon.run)
        systemd.ready()
        await trio.to_thread.run_sync(keep_late_modules)
        logger.info("daemon started socket=%s", settings.socket_path)
    logger.info("daemon stopped")


async def _answer_signals(*, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
    """The two that operators send to dockerd. Unanswered, either would end the daemon."""
    # Under nohup it stays ignored, also for the programs that the daemon starts.
    hangup = () if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN else (signal.SIGHUP,)
    with trio.open_signal_receiver(signal.SIGUSR1, *hangup) as signals:
        task_status.started()
        async for number in signals:
            if number == signal.SIGHUP:
                logger.warning("SIGHUP ignored: restart the daemon to apply new settings")
            else:
                logger.warning("stacks of the daemon\n%s", whereabouts())


async def _wait_for_signal(
    daemon: Daemon,
    systemd: sdnotify.Supervisor,
    scope: trio.CancelScope,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    with trio.open_signal_receiver(signal.SIGTERM, signal.SIGINT, signal.SIGPWR) as signals:
        task_status.started()
        async for number in signals:
            logger.info("daemon stopping signal=%s", signal.Signals(number).name)
            systemd.stopping()
            if number == signal.SIGPWR or await hostshutdown.is_systemd_stopping():
                logger.info("host shuts down, containers are stopped")
                seconds = hostshutdown.SECONDS_MAX + hostshutdown.UNMOUNT_SECONDS
                seconds += hostshutdown.VOLUMES_SECONDS
                systemd.extend(seconds + hostshutdown.HANDOVER_SECONDS + 2 * GRACE)
                await daemon.halt()
            with trio.move_on_after(GRACE):
                await daemon.stop()
            scope.cancel()
            return
