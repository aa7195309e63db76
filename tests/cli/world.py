"""The command line in this process against a fake cluster that is served in another thread."""

from __future__ import annotations

import contextlib
import io
import shlex
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from swarmlet.addons.gitops.deployments import carry_out
from swarmlet.cli.entry import run
from swarmlet.daemon.gitops import write_deployment
from swarmlet.model import NodeId
from swarmlet.stack import deployer
from swarmlet.stack.submitting import Submitted
from tests.api.fake import H1, NAMES, NOW, Fake
from tests.api.serving import open_sockets

#: The command line's clock: three minutes after everything in the fake happened.
LATER = NOW + 180
ASK, WAIT_FOR_ALL = Submitted._ask, deployer._Watcher.wait_for_all


class Shell:
    """Types commands: `swarmlet …` on h1, or `h3: swarmlet …` elsewhere."""

    def __init__(self, fake: Fake, paths: dict[NodeId, Path], folder: Path) -> None:
        self.fake = fake
        self.folder = folder
        self.paths = paths
        self.loop = trio.lowlevel.current_trio_token()
        #: Whether the verdict of a detached deployment is awaited, which takes five seconds.
        self.judges_detached = False
        #: Whether a deployment is carried out when its caller asks for its progress.
        self.runs_deployments = True
        self._running: list[Any] = []

    def type(self, line: str) -> tuple[int, str, str]:
        """Return exit code, standard output and standard error."""
        node = H1
        for id_, name in NAMES.items():
            if line.startswith(f"{name}: "):
                node, line = id_, line.removeprefix(f"{name}: ")
        words = shlex.split(line)
        assert words[0] == "swarmlet", line
        out = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
        err = io.TextIOWrapper(io.BytesIO(), encoding="utf-8", write_through=True)
        with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
            code = run(["--host", f"unix://{self.paths[node]}", *words[1:]])
        stdout, stderr = (stream.buffer.getvalue().decode() for stream in (out, err))
        return code, stdout, stderr

    def run_deployments(self) -> None:
        """Do the work of the leader's process, in this thread."""
        cluster, loop = self.fake.cluster, self.loop
        deployments = cluster.stack_activity.deployments

        def take() -> list[dict[str, Any]]:
            deployments.resume(cluster.state)
            new = [one for one in deployments.running() if one not in self._running]
            self._running += new[:1]
            return [write_deployment(one) for one in new[:1]]

        while given := trio.from_thread.run_sync(take, trio_token=loop):
            try:
                carry_out(str(self.paths[H1]), given[0])
            finally:
                self._running.pop()

    def execute(self, line: str) -> list[str]:
        """For golden scripts: what a person would see, errors behind "! ", then the exit code."""
        code, stdout, stderr = self.type(line)
        lines = [*stdout.splitlines(), *(f"! {text}" for text in stderr.splitlines())]
        # A blank line would end the block of a golden script.
        lines = [text.rstrip() or "." for text in lines]
        return [f"$ {line}", *lines, *([f"exit {code}"] if code else [])]


def _deploy_when_asked(shell: Shell, monkeypatch: pytest.MonkeyPatch) -> None:
    def run_and_ask(submitted: Submitted, **options: Any) -> Any:
        if shell.runs_deployments:
            shell.run_deployments()
        return ASK(submitted, **options)

    def wait_for_all(watcher: Any, *, is_last: bool) -> None:
        if shell.judges_detached or not watcher._send.__self__._submission.detach:
            WAIT_FOR_ALL(watcher, is_last=is_last)

    monkeypatch.setattr(Submitted, "_ask", run_and_ask)
    monkeypatch.setattr(deployer._Watcher, "wait_for_all", wait_for_all)
    monkeypatch.setattr("swarmlet.addons.gitops.deployments.RETRY_SECONDS", 0)


@contextmanager
def open_shell(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Shell]:
    clock = SimpleNamespace(time=lambda: LATER)
    for module in ("service_show", "members", "image", "container", "secret"):
        monkeypatch.setattr(f"swarmlet.cli.{module}.time", clock)
    monkeypatch.chdir(folder)
    ready, ended = threading.Event(), trio.Event()
    shells: list[Shell] = []
    tokens: list[trio.lowlevel.TrioToken] = []

    async def serve() -> None:
        async with open_sockets(folder) as (fake, paths):
            shells.append(Shell(fake, paths, folder))
            tokens.append(trio.lowlevel.current_trio_token())
            ready.set()
            await ended.wait()

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    try:
        assert ready.wait(10)
        _deploy_when_asked(shells[0], monkeypatch)
        yield shells[0]
    finally:
        trio.from_thread.run_sync(ended.set, trio_token=tokens[0])
        thread.join(10)
