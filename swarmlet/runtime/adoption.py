"""Taking over what an earlier daemon or zygote left.

`load` fills the table from the state files when the daemon starts. `adopt` compares it with the
zygote's list after each new connection.
"""

from __future__ import annotations

import contextlib
import logging
import os
import time
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import trio

from swarmlet.runtime.client import Client
from swarmlet.runtime.state import ContainerState, Status, read_exit, read_state
from swarmlet.runtime.validation import is_container_id
from swarmlet.runtime.values import changed
from swarmlet.util.texts import shared_labels, shared_texts

if TYPE_CHECKING:
    from swarmlet.runtime.table import ContainerTable, Record

logger = logging.getLogger(__name__)

#: Seconds that the processes of half made or half removed containers have to die, all together,
#: and what each container has at least.
DEATH_SECONDS, DEATH_SECONDS_MIN = 2.0, 0.05


async def load(table: ContainerTable) -> None:
    """Read what earlier daemons left; directories without a whole state file are removed."""
    folder = table.state_dir / "containers"
    deadline = trio.current_time() + DEATH_SECONDS
    # The directory may be a disk of its own, with a lost+found.
    for name in filter(is_container_id, await trio.to_thread.run_sync(os.listdir, folder)):
        with table.contained(name):
            state = await trio.to_thread.run_sync(read_state, str(folder / name))
            if state is None or state.id != name:
                if await _dies(table, name, deadline):  # else the next daemon tries
                    logger.warning("removed leftovers of a container id=%s", name)
                    await table.sweep(name)
            else:
                table.add(_sharing(state))
                table.driver.put_below(name, state.spec.cgroup_parent)


async def adopt(table: ContainerTable, client: Client) -> None:
    """Bring the table and the zygote's list together."""
    answer = await client.request("list")
    items = {(i["id"], i["exec"]): i for i in answer.fields["items"]}
    known = {container_id: i for (container_id, exec_id), i in items.items() if not exec_id}
    deadline = trio.current_time() + DEATH_SECONDS
    for container_id in [i for i in known if i not in table.records]:
        logger.warning("container unknown to this daemon removed id=%s", container_id)
        await client.request("forget", id=container_id)
        if await _dies(table, container_id, deadline):
            await table.sweep(container_id)
    for container_id, record in list(table.records.items()):
        if table.has(record):
            with table.contained(container_id):
                await _adopt_one(table, client, record, known.get(container_id), deadline)
    for key in [key for key, end in table.execs.items() if end.facts and key not in items]:
        await _adopt_exec(table, client, key)
    if not table.records:
        # The last removal may have been cut off after the last trace of its container.
        await table.execute("", table.driver.prunes())


async def _adopt_one(
    table: ContainerTable,
    client: Client,
    record: Record,
    facts: dict[str, Any] | None,
    deadline: float,
) -> None:
    container_id, status = record.state.id, record.state.status
    if status is Status.REMOVING or (
        status is Status.CREATING and (facts is None or facts["status"] == "creating")
    ):
        if record.lock.locked():
            return  # an operation of this daemon is at it, and will clean up itself
        logger.warning("container half made or removed id=%s", container_id)
        record.lock.acquire_nowait()
        try:
            await client.request("forget", id=container_id)
            if await _dies(table, container_id, deadline):
                await table.sweep(container_id)
            else:  # the table removes it later
                spec = changed(record.state.spec, mounts=())
                table.change(record, status=Status.REMOVING, spec=spec)
        finally:
            record.lock.release()
    elif facts is not None:
        await table.take_facts(record, facts)
    elif status is not Status.EXITED:
        await _adopt_orphan(table, client, record)
    await _compare_freezer(table, record)


def _sharing(state: ContainerState) -> ContainerState:
    """Each file repeats what its service or image says, which was in memory only once before."""
    process = state.spec.process
    process = changed(
        process,
        args=shared_texts(process.args),
        env=shared_texts(process.env),
    )
    labels = shared_labels(state.spec.annotations)
    spec = state.spec.without_host_names()  # 0.1.0 stored them
    return replace(state, spec=changed(spec, process=process, annotations=labels))


async def _dies(table: ContainerTable, container_id: str, deadline: float) -> bool:
    """Kill its processes; False if they outlive *deadline*. The daemon starts all the same."""
    await trio.to_thread.run_sync(table.driver.kill, container_id)
    deadline = max(deadline, trio.current_time() + DEATH_SECONDS_MIN)
    while table.driver.processes(container_id):
        if trio.current_time() >= deadline:
            logger.warning("processes of a container do not die id=%s", container_id)
            return False
        await trio.sleep(0.01)
    return True


async def _compare_freezer(table: ContainerTable, record: Record) -> None:
    """Make the state and the freezer agree, where a daemon died between changing the two.

    A pause that no state file has was never confirmed to a client, or was a commit's: it ends.
    """
    status, container_id = record.state.status, record.state.id
    if not status.running or record.lock.locked():
        return
    is_frozen = table.driver.is_frozen(container_id)
    if status is Status.PAUSED and not is_frozen:
        table.change(record, status=Status.RUNNING)
    elif status is Status.RUNNING and is_frozen:
        logger.warning("container goes on after a pause that was cut off id=%s", container_id)
        thaw = partial(table.driver.freeze, container_id, frozen=False)
        with contextlib.suppress(OSError):  # it has just ended
            await trio.to_thread.run_sync(thaw)


async def _adopt_orphan(table: ContainerTable, client: Client, record: Record) -> None:
    """Its zygote is gone: have the new one adopt it, or note how it ended."""
    state = record.state
    left = await trio.to_thread.run_sync(read_exit, table.place_of(state.id).state)
    status = record.state.status
    if status is Status.REMOVING:
        return  # since its directory was read: its removal ends what is left
    if left is None and state.boot_id == table.boot_id and status.running:
        streams = table.streams_of(state.id, state.spec)
        answer = await client.request(
            "adopt",
            record.held or (),
            id=state.id,
            pid=state.pid,
            start_ticks=state.start_ticks,
            started_at=state.started_at,
            **streams,
        )
        if record.state.status is Status.REMOVING:  # since it was asked
            await client.request("forget", id=state.id)
            return
        if "failed" not in answer.fields:
            logger.info("container adopted id=%s pid=%d", state.id, state.pid)
            await table.take_facts(record, answer.fields)
            return
    # No daemon manages what is left of it (of a start that none has seen).
    await trio.to_thread.run_sync(table.driver.kill, state.id)
    wait_status, at = left or (None, time.time())
    await table.note_exit(record, wait_status, at)


async def _adopt_exec(table: ContainerTable, client: Client, key: tuple[str, str]) -> None:
    """Its zygote is gone: have the new one report its exit to the waiting caller."""
    end = table.execs[key]
    facts = {name: end.facts[name] for name in ("pid", "start_ticks", "started_at")}
    answer = await client.request("adopt", id=key[0], exec=key[1], **facts)
    if "failed" in answer.fields:  # it ended, with a status that is lost
        table.execs.pop(key, None)
        end.finish(None, time.time())
