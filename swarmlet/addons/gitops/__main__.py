"""`python -m swarmlet.addons.gitops SOCKET FOLDER`; each line of its input has its work."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
import threading
import traceback
from contextlib import suppress
from pathlib import Path
from typing import Any

from swarmlet.addons.gitops.deployments import carry_out
from swarmlet.client.sync import Client, ClientError
from swarmlet.stack.waiting import is_temporary
lazy from swarmlet.addons.gitops.fleetsource import FleetSource
lazy from swarmlet.addons.gitops.gitsource import GitSource
lazy from swarmlet.addons.gitops.reconciler import Reconciler
lazy from swarmlet.addons.gitops.source import Access
lazy from swarmlet.model.fleet import SOURCE

#: Seconds until the next round after the leader was away, and after any other error.
RETRY_SECONDS, ERROR_SECONDS = 2.0, 30.0


class Workers:
    """A thread for each followed stack and each deployment, so that none holds up another."""

    def __init__(self, host: str, folder: Path) -> None:
        self._host = host
        self._folder = folder
        self._lock = threading.Lock()
        self._work: dict[str, Any] = {}
        self._wakers: dict[str, threading.Event] = {}  # of the stacks whose threads run
        self._deployments = 0

    def update(self, work: dict[str, Any], deployments: list[Any]) -> None:
        """*work* has all stacks, and *deployments* only the new ones."""
        with self._lock:
            before, self._work = self._work, work
            for one in deployments:
                self._deployments += 1
                threading.Thread(target=self._deploy, args=(one,), daemon=True).start()
            for name in work.keys() - self._wakers.keys():
                self._wakers[name] = threading.Event()
                threading.Thread(target=self._follow, args=(name,), daemon=True).start()
            for name, waker in self._wakers.items():
                if before.get(name) != work.get(name):
                    waker.set()
            self._exit_if_idle()

    def _exit_if_idle(self) -> None:
        if not self._wakers and not self._deployments:
            os._exit(0)  # the main thread waits for its input

    def _deploy(self, given: Any) -> None:
        try:
            carry_out(self._host, given)
        except BaseException:  # the daemon would wait for its end for ever
            traceback.print_exc()
            os._exit(1)
        with self._lock:
            self._deployments -= 1
            self._exit_if_idle()

    def _follow(self, name: str) -> None:
        client, follow = Client(self._host), None
        reconciler = Reconciler(client, name)
        while (work := self._take(name)) is not None:
            try:
                if work["Follow"] != follow:
                    reconciler = self._reconciler(client, name, work["Follow"])
                    follow = work["Follow"]
                pause = reconciler.reconcile()
            except ClientError as exc:
                reconciler.report_error(str(exc))
                pause = RETRY_SECONDS if is_temporary(exc) else ERROR_SECONDS
            except Exception as exc:  # the other stacks go on
                traceback.print_exc()
                reconciler.report_error(f"swarmlet has failed on this: {type(exc).__name__}")
                pause = ERROR_SECONDS
            self._wakers[name].wait(pause)
        client.close()

    def _take(self, name: str) -> Any:
        """Return the stack's work. If there is none, its thread has to end."""
        with self._lock:
            self._wakers[name].clear()
            if name not in self._work:
                del self._wakers[name]
                self._exit_if_idle()
            return self._work.get(name)

    def _reconciler(self, client: Client, name: str, follow: Any) -> Reconciler:
        if follow is None:
            return Reconciler(client, name)
        access = Access(
            client=client,
            stack=name,
            settings=follow["Settings"],
            credentials=follow["Credentials"],
            folder=self._folder,
        )
        source = FleetSource(access) if follow["Source"] == SOURCE else GitSource(access)
        return Reconciler(client, name, source, follow["Generation"])


def main(host: str, folder: str) -> None:
    # If memory runs out, this must end before the daemon or a container does.
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    shutil.rmtree(folder, ignore_errors=True)
    workers = Workers(host, Path(folder))
    for line in sys.stdin:
        work = json.loads(line)
        workers.update(work["Stacks"], work["Deployments"])
    os.killpg(os.getpid(), signal.SIGKILL)  # the daemon is gone; this group has git, too


if __name__ == "__main__":
    main(*sys.argv[1:])
