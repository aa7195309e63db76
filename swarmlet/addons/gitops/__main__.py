"""`python -m swarmlet.addons.gitops SOCKET FOLDER`; each line of its input has all of its work."""

from __future__ import annotations

import json
import os
import shutil
import signal
import sys
import threading
import traceback
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from swarmlet.addons.gitops.fleetsource import FleetSource
from swarmlet.addons.gitops.gitsource import GitSource
from swarmlet.addons.gitops.reconciler import Reconciler
from swarmlet.addons.gitops.source import Access, Source
from swarmlet.client.sync import Client, ClientError
from swarmlet.stack.waiting import is_temporary

SOURCES: Mapping[str, Callable[[Access], Source]] = frozendict(git=GitSource, fleet=FleetSource)
#: Seconds until the next round after the leader was away, and after any other error.
RETRY_SECONDS, ERROR_SECONDS = 2.0, 30.0


class Job(NamedTuple):
    stack: str
    is_rollback: bool


class Workers:
    """A thread for each job, so that a slow source holds up no other stack and no rollback."""

    def __init__(self, host: str, folder: Path) -> None:
        self._host = host
        self._folder = folder
        self._lock = threading.Lock()
        self._work: dict[Job, Any] = {}
        self._wakers: dict[Job, threading.Event] = {}  # of the threads that run

    def update(self, stacks: dict[str, Any]) -> None:
        work = {Job(name, False): one for name, one in stacks.items()}
        work |= {Job(name, True): one for name, one in stacks.items() if one["Rollback"]}
        with self._lock:
            before, self._work = self._work, work
            for job in work.keys() - self._wakers.keys():
                self._wakers[job] = threading.Event()
                threading.Thread(target=self._run, args=(job,), daemon=True).start()
            for job, waker in self._wakers.items():
                if before.get(job) != work.get(job):
                    waker.set()
            self._exit_if_idle()

    def _exit_if_idle(self) -> None:
        if not self._wakers:
            os._exit(0)  # the main thread waits for its input

    def _run(self, job: Job) -> None:
        client, follow = Client(self._host), None
        reconciler = Reconciler(client, job.stack)
        while (work := self._take(job)) is not None:
            try:
                if work["Follow"] != follow and not job.is_rollback:
                    reconciler = self._reconciler(client, job.stack, work["Follow"])
                    follow = work["Follow"]
                pause = reconciler.restore() if job.is_rollback else reconciler.reconcile()
            except ClientError as exc:
                reconciler.report_error(str(exc))
                pause = RETRY_SECONDS if is_temporary(exc) else ERROR_SECONDS
            except Exception as exc:  # the other stacks go on
                traceback.print_exc()
                reconciler.report_error(f"swarmlet has failed on this: {type(exc).__name__}")
                pause = ERROR_SECONDS
            self._wakers[job].wait(pause)
        client.close()

    def _take(self, job: Job) -> Any:
        """Return the job's work. If there is none, its thread has to end."""
        with self._lock:
            self._wakers[job].clear()
            if job not in self._work:
                del self._wakers[job]
                self._exit_if_idle()
            return self._work.get(job)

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
        return Reconciler(client, name, SOURCES[follow["Source"]](access), follow["Generation"])


def main(host: str, folder: str) -> None:
    # If memory runs out, this must end before the daemon or a container does.
    with suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    shutil.rmtree(folder, ignore_errors=True)
    workers = Workers(host, Path(folder))
    for line in sys.stdin:
        workers.update(json.loads(line))
    os.killpg(os.getpid(), signal.SIGKILL)  # the daemon is gone; this group has git, too


if __name__ == "__main__":
    main(*sys.argv[1:])
