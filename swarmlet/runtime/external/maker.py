"""The `Maker` that calls another OCI runtime. A Trio shell around calls.py."""

from __future__ import annotations

import errno
import json
import logging
import os
import re
import secrets
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path
from typing import Any

import trio

from swarmlet.runtime.children import RUNTIME_FAILED
from swarmlet.runtime.client import Answer
from swarmlet.runtime.external import calls
from swarmlet.runtime.external.calls import LOG, Call
from swarmlet.runtime.external.programs import find_init
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.linux import program_name
from swarmlet.runtime.makers import Zygote, plan_file
from swarmlet.runtime.mounttable import mounts_below, read_mountinfo
from swarmlet.runtime.plan import Plan
from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.seccomp import document_for
from swarmlet.runtime.spec import ContainerSpec, Process
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.steps import ChildStep, Execute, wire_name

logger = logging.getLogger(__name__)

#: Seconds for a runtime to do one thing; one that starts a virtual machine takes some.
CALL_TIMEOUT = 60.0
#: Bytes of a runtime's log that are looked at, from its end.
LOG_BYTES = 64 << 10
#: How runc and crun say that the command is not there, or may not be executed.
NO_COMMAND = re.compile(
    r'exec: "(?P<runc>[^"]+)": (?:executable file not found|stat )'
    r"|executable file `(?P<crun>[^`]+)` not found"
)
NO_PROGRAM = re.compile(r'exec: (?P<runc>"[^"]+"): permission denied|open executable: Permission')
#: The name of the step that our own containers fail at then.
EXECUTE = wire_name(Execute)


def _with_mounts_below(paths: Sequence[str]) -> list[str]:
    mountinfo = read_mountinfo()
    return [path for path in paths if mounts_below(os.path.realpath(path), mountinfo)]


class Other:
    """Containers by the runtime *program*."""

    def __init__(self, zygote: Zygote, program: str) -> None:
        self._zygote = zygote
        self._program = program

    async def plan(self, spec: ContainerSpec, place: Place) -> Plan:
        host, driver = self._zygote.host, self._zygote.driver
        filter_ = document_for(spec.seccomp, host, spec.process.capabilities.bounding)
        init = find_init() if spec.process.init else ""
        guarded = [m.source for m in spec.mounts if m.source and (m.readonly or m.options)]
        nested = await trio.to_thread.run_sync(_with_mounts_below, guarded) if guarded else []
        return calls.create(spec, host, driver, place, filter_, init, nested)

    async def create(
        self, place: Place, made: Plan, trees: Sequence[int], *, start: bool, **streams: Any
    ) -> dict[str, Any]:
        console = f"{place.run}/console" if streams["terminal"] else ""
        call = Call(then="made", pid_file=f"{place.run}/pid", console=console)
        answer = await self._call(
            "create",
            place,
            (made.birth, made.launch),
            call,
            trees,
            start=False,
            clone=vars(made.clone),
            **streams,
        )
        return await self._start(place) if start else answer.fields

    async def start(self, place: Place, state: ContainerState) -> dict[str, Any]:
        return await self._start(place)

    async def _start(self, place: Place) -> dict[str, Any]:
        return (await self._plain(place, ["start", place.id], Call(then="started"))).fields

    async def signal(self, place: Place, number: int) -> None:
        await self._plain(place, ["kill", place.id, str(number)], Call())

    async def exec(
        self,
        place: Place,
        state: ContainerState,
        process: Process,
        exec_id: str,
        streams: Sequence[int],
    ) -> Answer:
        steps = calls.exec_(state.spec, process, self._zygote.host, place, state.pid, exec_id)
        console = f"{place.run}/console-{exec_id}" if process.terminal else ""
        call = Call(then="made", pid_file=f"{place.run}/pid-{exec_id}", console=console)
        # A cancelled caller waits for CALL_TIMEOUT at most, and has a process that can be ended. A
        # runtime that is killed half-way may leave anything in the container.
        with trio.CancelScope(shield=True):
            try:
                answer = await self._with_streams(place, steps, call, exec_id, streams)
            finally:
                await trio.Path(f"{place.run}/process-{exec_id}.json").unlink(missing_ok=True)
        return answer

    async def delete(self, place: Place) -> None:
        """Have the runtime remove what it keeps. If it cannot, the rest is removed all the same."""
        try:
            await self._plain(place, ["delete", "--force", place.id], Call())
        except RuntimeFailure as failure:
            logger.warning("runtime did not delete id=%s reason=%s", place.id, failure)

    async def _plain(self, place: Place, words: Sequence[str], call: Call) -> Answer:
        steps = calls.plain(self._program, self._zygote.host, place, words)
        return await self._with_streams(place, steps, call, f"call-{secrets.token_hex(4)}", ())

    async def _with_streams(
        self,
        place: Place,
        steps: tuple[Sequence[ChildStep], Sequence[ChildStep]],
        call: Call,
        exec_id: str,
        streams: Sequence[int],
    ) -> Answer:
        null = -1 if streams else os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC)
        try:
            return await self._call(
                "exec",
                place,
                steps,
                call,
                streams or (null, null, null),
                exec=exec_id,
                clone=vars(calls.CLONE),
            )
        finally:
            if null >= 0:
                os.close(null)

    async def _call(
        self,
        operation: str,
        place: Place,
        steps: tuple[Sequence[ChildStep], Sequence[ChildStep]],
        call: Call,
        descriptors: Sequence[int] = (),
        **fields: Any,
    ) -> Answer:
        """Run the runtime by the zygote; raise RuntimeFailure in its own words if it failed."""

        async def all_steps() -> Sequence[ChildStep]:
            return [*steps[0], *steps[1]]

        name = os.path.basename(self._program)
        plan_fd = plan_file(*steps, wait=False, mapped=False)
        try:
            with trio.move_on_after(CALL_TIMEOUT):
                return await self._zygote.ask(
                    operation,
                    place.id,
                    [plan_fd, *descriptors],
                    steps=all_steps,
                    cgroup=self._group(place, call),
                    call=asdict(call),
                    **fields,
                )
            await self._zygote.ask("forget", place.id, exec=fields.get("exec", ""))
            text = f"{name} has not ended after {CALL_TIMEOUT:g} s, and was killed"
            raise RuntimeFailure(place.id, text)
        except RuntimeFailure as failure:
            if failure.text != RUNTIME_FAILED:
                raise
            log = await trio.to_thread.run_sync(_read_end, Path(place.run, LOG))
            raise explain(place.id, name, log) from None
        finally:
            os.close(plan_fd)

    def _group(self, place: Place, call: Call) -> str:
        """Return the cgroup2 for the call to be born in.

        Beside cgroup v1 the runtime moves no process in cgroup2, so what it makes stays there. A
        runtime that knows cgroup v2 wants the container's group empty, and enters it by itself.
        `kill` and `delete` make nothing, and in a paused container's group they would be frozen.
        """
        host = self._zygote.host
        if host.hybrid and call.then:
            return self._zygote.driver.unified(place.id)
        own = Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip()
        return f"{host.unified}{own}"


def explain(container_id: str, name: str, log: str) -> RuntimeFailure:
    """Return the last complaint in the *log* of the runtime *name*. Pure."""
    complaints = []
    for start in re.finditer("^{", log, re.MULTILINE):  # crun 1.28 gives an entry several lines
        try:
            entry, _ = json.JSONDecoder().raw_decode(log, start.start())
        except ValueError:
            continue
        if entry.get("level") in ("error", "fatal"):
            complaints.append(str(entry.get("msg", "")))
    text = (
        complaints[-1] if complaints else "it failed, and has not said why: is it an OCI runtime?"
    )
    if found := NO_COMMAND.search(text):
        command = found["runc"] or found["crun"]
        text = f'command "{program_name(command)}" not found in the image'
        return RuntimeFailure(container_id, text, EXECUTE, errno.ENOENT, command)
    if found := NO_PROGRAM.search(text):
        command = f'"{program_name(found["runc"][1:-1])}"' if found["runc"] else ""
        text = f"command {command} is not executable, or this user may not execute it"
        return RuntimeFailure(container_id, " ".join(text.split()), EXECUTE, errno.EACCES)
    return RuntimeFailure(container_id, text if text.startswith(name) else f"{name}: {text}")


def _read_end(path: Path) -> str:
    try:
        with path.open("rb") as file:
            file.seek(max(0, os.fstat(file.fileno()).st_size - LOG_BYTES))
            return file.read().decode(errors="replace")
    except OSError:
        return ""
