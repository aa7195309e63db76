"""Into a cluster and out of it: what a host has on its disk before it is a node, and after.

A shell. Each way in ends with what a Node begins its life with: an identity, and on a manager the
log of Raft. If it fails anywhere, forget_cluster() leaves a host that belongs to no cluster.
"""

from __future__ import annotations

import dataclasses
import logging
import os
import random
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path

import trio

from swarmlet import VERSION
from swarmlet.agent.journal import Journal, files_of
from swarmlet.api.backend import JoinRequest
from swarmlet.cluster.state import SCHEMA
from swarmlet.daemon.config import (
    COPY_NOTE,
    JOURNAL,
    SUPERSEDED_NOTE,
    Membership,
    Reach,
    Settings,
    data_address_of,
    local_data_address,
    parse_address,
    remove_log,
)
from swarmlet.daemon.listeners import open_node_port
from swarmlet.daemon.raftlog import make_log
from swarmlet.engine.host import advice_for
from swarmlet.engine.taskids import TASK_ID
from swarmlet.files.trees import remove_all
from swarmlet.identity import (
    Credentials,
    Issued,
    JoinFacts,
    KeyPair,
    MistypedToken,
    Role,
    Seal,
    Token,
    TrustBundle,
    Vault,
    derive_key,
    parse_token,
)
from swarmlet.manager.errors import BadRequest, Unavailable
from swarmlet.model.restores import REHEARSAL_FOLDER
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.state import ContainerState
from swarmlet.runtime.supervisor import Supervisor
from swarmlet.streams.addresses import format_address
from swarmlet.transport import ConnectFailed, EnrolmentRefused, enrol
from swarmlet.transport.enrolment import BehindRotation, Unanswered
from swarmlet.transport.errors import TurnedAway
from swarmlet.upgrade.layout import usable_level
lazy from swarmlet.manager.levels import RELEASE_1_1

logger = logging.getLogger(__name__)

JOURNAL_KEY_PURPOSE = b"agent journal"
#: Seconds for which managers that are busy or have no leader are asked again, and the least pause.
JOIN_TIMEOUT, JOIN_PAUSE = 40.0, 1.0
#: For an identity and a journal; a manager needs the first file of Raft's log as well.
ROOM_KIB, MANAGERS_ROOM_KIB = 256, 5 * 1024


def open_journal(state_dir: Path, vault: Vault) -> Journal:
    """The node's journal, which only the node's own identity opens."""
    key = derive_key(vault.storage_key(), JOURNAL_KEY_PURPOSE)
    return Journal(state_dir / JOURNAL, Seal(key), vault.machine_seal())


def storable_name(name: str) -> str:
    """Raises BadRequest while this host may go back to a release that cannot read it."""
    if name and usable_level(SCHEMA) < RELEASE_1_1:
        raise BadRequest("a node gets a name of its own only when its upgrade is finalized")
    return name


async def join_cluster(
    request: JoinRequest, settings: Settings, vault: Vault
) -> tuple[Membership, Credentials, tuple[str, ...]]:
    """Have a manager of the token's cluster sign this host's identity. Also return its warnings."""
    try:
        token = parse_token(request.token)
        managers = [parse_address(text) for text in request.addresses]
    except MistypedToken as exc:
        raise BadRequest(f"invalid join token: {exc}") from exc
    except ValueError as exc:
        raise BadRequest(str(exc)) from exc
    if not managers:
        raise BadRequest("name the address of a manager to join: HOST:PORT")
    reach = await find_reach(settings, request.listen, request.advertise, managers[0][0])
    data_address, data_card = await find_data_path(request.data_path, request.listen, reach)
    await _check_port(reach)
    needed = MANAGERS_ROOM_KIB if token.role is Role.MANAGER else ROOM_KIB
    await trio.to_thread.run_sync(_check_room, settings.state_dir, needed)
    vault.begin()
    key = await trio.to_thread.run_sync(vault.pending_key)
    facts = JoinFacts(
        name=storable_name(request.name) or settings.host_name,
        address=format_address((reach.advertise, reach.port)),
        version=VERSION,
        facts={
            "availability": request.availability.value,
            "schema": str(usable_level(SCHEMA)),
            "witness": "true" if request.witness else "",
            "replace": request.replace,
        },
    )
    issued = await _enrol(managers, token, key, facts)
    if request.replace and not issued.name:
        raise BadRequest(
            "the leader's release does not know --replace, and has listed this host as a new node: "
            f"remove that with `swarmlet node rm {issued.node}`, and upgrade the swarm"
        )
    credentials = await adopt_identity(vault, issued.chain, issued.bundle)
    if credentials.role is Role.MANAGER:
        await make_log(vault, settings.state_dir, credentials.cluster)
    asked = list(map(format_address, managers))
    membership = Membership(
        cluster=credentials.cluster,
        node=credentials.node,
        managers=list(dict.fromkeys([*issued.managers, *asked])),
        settings=settings.where,
        data_address=data_address,
        data_card=data_card,
        name=issued.name or request.name,
        **asdict(reach),
    )
    await trio.to_thread.run_sync(membership.store, settings.state_dir)
    return membership, credentials, issued.warnings


async def follow_settings(membership: Membership, settings: Settings) -> Membership:
    """Return where this node is reached now: elsewhere if *settings* say so since it joined.

    What `init` and `join` were given holds until then. A node does not move to an address where the
    others cannot reach it: its tasks must run, so it stays, and says so in the log.
    """
    if membership.settings == settings.where:
        return membership
    changed = dataclasses.replace(membership, settings=settings.where)
    if membership.settings:  # a release before 1.0.0 did not write them down
        toward = parse_address(membership.managers[0])[0] if membership.managers else None
        try:
            reach = await find_reach(settings, "", "", toward)
        except BadRequest as exc:
            logger.warning(
                "node settings not applied listen=%s advertise=%s: still reached at %s reason=%s",
                *settings.where,
                membership.advertise,
                exc,
            )
            return membership
        logger.info("node settings applied listen=%s advertise=%s", reach.listen, reach.advertise)
        changed = dataclasses.replace(changed, **asdict(reach))
        if changed.data_card:  # it is where the node listens; without one the address is of no use
            local = local_data_address(changed.data_address, reach, is_named=True)
            kept = changed.data_address if local else ""
            changed = dataclasses.replace(changed, data_address=kept, data_card=local)
    try:
        await trio.to_thread.run_sync(changed.store, settings.state_dir)
    except OSError as exc:  # a full disk: the next start finds it out again
        logger.warning("list of managers not stored reason=%s", exc)
    return changed


async def end_tasks(supervisor: Supervisor) -> None:
    """End and remove what is left of tasks: a node that could not start has no agent to do it."""

    async def end(state: ContainerState) -> None:
        try:
            with suppress(RuntimeFailure):  # it hangs: what is left of it is removed
                await supervisor.stop(state.id)
            await supervisor.remove(state.id, force=True)
        except (RuntimeFailure, OSError) as exc:
            logger.warning("container of a task not removed id=%s reason=%s", state.id, exc)

    async with trio.open_nursery() as nursery:
        for state in supervisor.containers.values():
            if TASK_ID in state.spec.annotations:
                nursery.start_soon(end, state)


async def forget_cluster(settings: Settings, vault: Vault) -> None:
    """Remove identity, log and assignment. Images and volumes stay."""

    def forget() -> None:
        state = settings.state_dir
        Membership.forget(state)
        for path in (*files_of(state / JOURNAL), state / COPY_NOTE, state / SUPERSEDED_NOTE):
            remove_all(path)
        remove_log(state)
        remove_all(state / REHEARSAL_FOLDER)
        vault.erase()

    await trio.to_thread.run_sync(forget)


async def _check_port(reach: Reach) -> None:
    """Before a manager is asked: it would list a node that never comes, and use up the token."""
    try:
        node_port = await open_node_port(*parse_address(reach.listen), ipv6=":" in reach.advertise)
    except OSError as exc:
        raise BadRequest(exc.strerror or str(exc)) from exc
    node_port.close()


def _check_room(state_dir: Path, needed_kib: int) -> None:
    """Before a manager is asked, too. Reserved blocks count, since the daemon is root."""
    disk = os.statvfs(state_dir)
    if disk.f_blocks and disk.f_bfree * disk.f_frsize < needed_kib << 10:
        raise BadRequest(
            f"the disk of {state_dir} is full, and this node needs {needed_kib} KiB there: "
            + advice_for("full")
        )


async def _enrol(
    managers: Sequence[tuple[str, int]], token: Token, key: KeyPair, facts: JoinFacts
) -> Issued:
    """Ask each manager, and again for a while if one is there and cannot decide just now.

    With the same *key* it is the same node, also if an answer was lost. Another `join` is not.
    """
    deadline, may_pass = trio.current_time() + JOIN_TIMEOUT, False
    while True:
        failures: list[str] = []
        for address in managers:
            try:
                answer = await enrol(address, token, key, facts)
            except ConnectFailed as exc:
                may_pass = may_pass or isinstance(exc, Unanswered | TurnedAway | BehindRotation)
                failures.append(str(exc))
            except EnrolmentRefused as exc:
                if not exc.may_pass:
                    raise BadRequest(exc.text) from exc
                may_pass = True
                failures.append(exc.text)
            else:
                if isinstance(answer, Issued):
                    return answer
                failures.append(answer.text or "a person has to approve this node first")
        if not may_pass or trio.current_time() >= deadline:
            raise Unavailable("; ".join(dict.fromkeys(failures)))
        await trio.sleep(JOIN_PAUSE * random.uniform(1, 3))


async def find_reach(settings: Settings, listen: str, advertise: str, toward: str | None) -> Reach:
    try:
        # In a thread: *toward* may be a name, and its resolver away.
        return await trio.to_thread.run_sync(settings.reach, listen, advertise, toward)
    except (ValueError, OSError) as exc:
        raise BadRequest(str(exc)) from exc


async def find_data_path(text: str, listen: str, reach: Reach) -> tuple[str, str]:
    """Return a Membership's data address and its local one. *listen* was given beside *text*."""
    local = local_data_address(text, reach, is_named=bool(listen))
    try:
        return await trio.to_thread.run_sync(data_address_of, text, reach, local), local
    except ValueError as exc:
        raise BadRequest(f"--data-path-addr: {exc}") from exc


async def adopt_identity(vault: Vault, chain: tuple[bytes, ...], trust: TrustBundle) -> Credentials:
    def adopt() -> Credentials:
        vault.store_pending(chain, trust)
        credentials = vault.promote_pending()
        vault.storage_key()  # made now, to be synced with the rest
        vault.settle()
        return credentials

    return await trio.to_thread.run_sync(adopt)
