"""This host's containers on networks of its swarm.

The managers give a container its address there, and tell every node of it as of those of tasks
(manager/attachments.py). It has it from its start to its end, also while the host restarts:
what this node was told is on its disk, so no manager need be in reach then.

An address that nothing here needs any more is given back at once if a manager can be asked, and
otherwise by run(), which compares what this node was told with the containers that are up.

One task of a service that a user has connected to a network is a guest there: to the managers it is
one more container.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Protocol, TypeAlias

import trio

from overlay.topology import is_name
from swarmlet.engine.container import Container
from swarmlet.engine.errors import LocalError, NoSuch, Refused
from swarmlet.engine.lifecycle import Stage
from swarmlet.engine.networks.addressing import FULL_ID, names_of
from swarmlet.engine.records import Attachment, ContainerRecord
from swarmlet.engine.table import Table
from swarmlet.model import endpoint_id
from swarmlet.model.subnets import ipv6_beside
from swarmlet.network.controller import HostNetwork, NetworkFailed

logger = logging.getLogger(__name__)

#: Seconds until this node has been told of an address that the managers gave.
TOLD_TIMEOUT = 15.0
#: Seconds that the end of a container waits for the managers to take its address back.
LEAVE_TIMEOUT = 2.0
#: Seconds until they are asked again.
RETRY = 10.0
#: Seconds of rest before run() looks at all addresses again, for each of them and at most.
REST_EACH, REST_MAX = 0.002, 1.0
#: The status with which the managers refuse an address.
TAKEN = 400
#: From this one on, they have not said no.
UNANSWERED = 500

#: Puts a running container on the networks of a record.
Reconnect: TypeAlias = Callable[[Container, ContainerRecord], Awaitable[None]]
#: The same for a guest, of which it gets the present record and the new one.
Readdress: TypeAlias = Callable[[ContainerRecord, ContainerRecord], Awaitable[None]]


class Lease(Protocol):
    """The addresses and names that the managers have given a container on one network."""

    @property
    def task(self) -> str: ...

    @property
    def network(self) -> str: ...

    @property
    def address(self) -> str: ...

    @property
    def address_ipv6(self) -> str: ...

    @property
    def mac(self) -> str: ...

    @property
    def names(self) -> tuple[str, ...]: ...


class Swarm(Protocol):
    """What is asked of the managers. Everything raises NoSuch, or Refused with their reason."""

    async def find_network(self, reference: str) -> Attachment:
        """Return an attachment to the network of that name or id, with nothing asked of it."""
        ...

    async def join_network(
        self, container: str, asked: Attachment, names: Collection[str]
    ) -> tuple[str, str]:
        """Return the address and the MAC that *container* has there, until it leaves."""
        ...

    async def leave_networks(self, endpoints: Collection[str]) -> None: ...


class Overlays:
    def __init__(
        self,
        host: HostNetwork,
        table: Table,
        swarm: Swarm,
        guests: Callable[[], Iterable[ContainerRecord]] = tuple,
    ) -> None:
        """*guests* gives the tasks that are on networks beside their services'."""
        self._guests = guests
        #: To be held while a guest joins: until it is one of them, its address looks unneeded.
        self.admitting = trio.Lock()
        self._host = host
        self._table = table
        self._swarm = swarm
        self._left: set[str] = set()  # given back, though this node may not have been told so yet
        #: By the endpoints that the managers will not give back: why, and when to ask again.
        self._refused: dict[str, tuple[str, float]] = {}

    async def find(self, references: Iterable[str]) -> dict[str, Attachment]:
        """Return those of *references* that are networks of the swarm. Raises Refused."""
        found = {}
        for reference in references:
            try:
                found[reference] = await self._swarm.find_network(reference)
            except NoSuch:
                continue  # the caller says that there is none
        return found

    async def join(self, record: ContainerRecord, *, only_new: bool = False) -> ContainerRecord:
        """Return *record* with an address on each network of the swarm. Raises LocalError."""
        if any(attachment.swarm for attachment in record.config.attachments):
            await self._host.wait_open()  # containers are restarted while the daemon still starts
        found = [
            await self._joined(record, a) if a.swarm and not (only_new and a.address) else a
            for a in record.config.attachments
        ]
        return record.changed(config=replace(record.config, attachments=tuple(filter(None, found))))

    async def _joined(self, record: ContainerRecord, asked: Attachment) -> Attachment | None:
        owner = _owner(record.id)
        id_, names = endpoint_id(owner, asked.network), _dns_names(record, asked)
        known = self._told.get(id_)
        if known is not None and _grants(known, asked):
            if known.names != names:
                await self._tell_names(owner, _with_address(asked, known), names)
            return _with_address(asked, known)
        try:
            mac = await self._ask_for(owner, asked, names)
        except NoSuch:
            # It was removed while the container was stopped; another one may have its name.
            new = await self._swarm.find_network(asked.name)
            if any(a.network == new.network != asked.network for a in record.config.attachments):
                return None  # it was connected to that one meanwhile
            asked = replace(asked, network=new.network, swarm=new.swarm)
            id_ = endpoint_id(owner, asked.network)
            mac = await self._ask_for(owner, asked, names)
        with trio.move_on_after(TOLD_TIMEOUT):
            return _with_address(asked, await self._host.wait_endpoint(id_, mac))
        raise Refused(
            f"this node was not told of network {asked.name} within {TOLD_TIMEOUT:g} s: see "
            "`swarmlet node ls` on a manager, and try again",
            503,
        )

    async def _tell_names(self, owner: str, has: Attachment, names: Collection[str]) -> None:
        """If no manager answers, run() tries again."""
        try:
            await self._ask_for(owner, _as_held(has), names)
        except LocalError as exc:
            logger.warning("new name not on network yet id=%s reason=%s", owner, exc)
            self._host.poke()

    async def _ask_for(self, owner: str, asked: Attachment, names: Collection[str]) -> str:
        """Have the managers give what is *asked*, and return the MAC. Raises LocalError."""
        id_ = endpoint_id(owner, asked.network)
        if (known := self._told.get(id_)) is not None and not _grants(known, asked):
            await self._swarm.leave_networks([id_])  # else they would let it keep that one
        _, mac = await self._swarm.join_network(owner, asked, names)
        self._left.discard(id_)
        return mac

    async def rename(self, record: ContainerRecord) -> None:
        """Have the container, which is up, found by its new name."""
        for has in record.config.attachments:
            if has.swarm and has.address:
                await self._tell_names(_owner(record.id), has, _dns_names(record, has))

    async def leave(self, container: Container) -> None:
        """The container has ended, or left a network: give back what it does not need."""
        needed = container.record.config.attachments if container.is_up else ()
        await self.keep(container.id, needed)

    async def keep(self, container: str, attachments: Iterable[Attachment]) -> None:
        """Give back all addresses of a *container* or a guest but those on these networks."""
        needed, owner = {a.network for a in attachments}, _owner(container)
        mine = [(id_, e.network) for id_, e in self._told.items() if e.task == owner]
        if ids := [id_ for id_, network in mine if network not in needed]:
            with trio.move_on_after(LEAVE_TIMEOUT):
                await self._give_back(ids)

    async def run(self, reconnect: Reconnect, readdress: Readdress) -> None:
        """Until cancelled: give back what could not be at once, and get back what was lost."""
        while True:
            generation = self._host.generation
            is_done = True
            for id_ in list(self._unneeded()):
                # Not while it is being started again.
                container = self._table.get(id_.partition(".")[0])
                async with container.lock if container is not None else self.admitting:
                    if id_ in self._unneeded():
                        is_done &= await self._give_back([id_])
            for container in list(self._table.values()):
                if container.is_up and self._lost_by(container.record):
                    async with container.lock:
                        if container.is_up:
                            move = partial(reconnect, container)
                            is_done &= await self._get_back(container.record, move)
            for guest in list(self._guests()):
                is_done &= await self._get_back(guest, partial(readdress, guest))
            if is_done:
                self._refused.clear()
            self._left &= self._host.assignment.standalone_endpoints.keys()
            with trio.move_on_after(float("inf") if is_done else RETRY):
                await self._host.wait_requested(generation)
            await trio.sleep(min(REST_EACH * len(self._told), REST_MAX))

    def _lost_by(self, record: ContainerRecord) -> list[Attachment]:
        """Networks on which *record* has an address or a name that no manager knows of.

        That is so after this host has joined its swarm again, the swarm was restored, or the
        container was renamed with no manager in reach.
        """
        joined = [a for a in record.config.attachments if a.swarm and a.address]
        is_told = self._host.node and not self._host.assignment.remembered
        if not (joined and is_told):
            return []
        told, owner = self._host.assignment.standalone_endpoints, _owner(record.id)

        def is_known(has: Attachment) -> bool:
            if (id_ := endpoint_id(owner, has.network)) in self._left:
                return True
            own, known = (self._host.node, has.address, has.mac), told.get(id_)
            if known is None or (known.node, known.address, known.mac) != own:
                return False
            return known.names == _dns_names(record, has)

        return [a for a in joined if not is_known(a)]

    async def _get_back(
        self, record: ContainerRecord, move: Callable[[ContainerRecord], Awaitable[None]]
    ) -> bool:
        """Have the managers know of its addresses again; False if that is to be tried again.

        Where they have given one away meanwhile, or another network has the name now, *move* gets
        the record without it.
        """
        owner, is_done = _owner(record.id), True
        for lost in self._lost_by(record):
            id_, names = endpoint_id(owner, lost.network), _dns_names(record, lost)
            said, due = self._refused.get(id_, ("", 0.0))
            if said and trio.current_time() < due:
                is_done = False
                continue
            try:
                try:
                    mac = await self._ask_for(owner, _as_held(lost), names)
                except LocalError as exc:
                    is_taken = exc.status == TAKEN and id_ not in self._told
                    if not (is_taken or isinstance(exc, NoSuch)):
                        raise
                    await move(_without_address(record, lost))  # fails if it was chosen with --ip
                    return False  # *record* is out of date
                with trio.move_on_after(TOLD_TIMEOUT):
                    await self._host.wait_endpoint(id_, mac)
            except (LocalError, NetworkFailed) as exc:
                if str(exc) != said:
                    logger.warning("container off its network id=%s reason=%s", record.id, exc)
                if isinstance(exc, NetworkFailed) or exc.status >= UNANSWERED:
                    return False
                self._refused[id_], is_done = (str(exc), trio.current_time() + RETRY), False
        return is_done

    def why_lost(self, record: ContainerRecord, network: str) -> str:
        """What the managers have last said against putting it back on *network*; "" if nothing."""
        return self._refused.get(endpoint_id(_owner(record.id), network), ("", 0.0))[0]

    async def _give_back(self, ids: list[str]) -> bool:
        try:
            await self._swarm.leave_networks(ids)
        except LocalError as exc:
            logger.warning("addresses not given back yet ids=%s reason=%s", ids, exc)
            return False
        self._left |= set(ids)
        return True

    def _unneeded(self) -> Iterator[str]:
        """The endpoints of containers that are not up, or not on that network."""
        of_guests = {
            endpoint_id(_owner(record.id), a.network)
            for record in self._guests()
            for a in record.config.attachments
        }
        for id_, endpoint in self._told.items():
            if id_ in of_guests:
                continue
            container = self._table.get(endpoint.task)
            if container is not None:
                rests = container.stage in (Stage.RESTING, Stage.REMOVING, Stage.GONE)
                networks = {a.network for a in container.record.config.attachments}
                if endpoint.network in networks and (container.is_up or not rests):
                    continue
            yield id_

    @property
    def _told(self) -> Mapping[str, Lease]:
        """What this node was told of its own containers, without what was given back since."""
        own, told = self._host.node, self._host.assignment.standalone_endpoints
        return {id_: e for id_, e in told.items() if e.node == own and id_ not in self._left}


def _owner(id_: str) -> str:
    """The id of a container for the managers, who take none of a task: those name their own."""
    return id_ if FULL_ID.fullmatch(id_) else hashlib.sha256(id_.encode()).hexdigest()


def _as_held(has: Attachment) -> Attachment:
    """What to ask for, so that a running container need not change."""
    return replace(has, asked_address=has.address, asked_mac=has.mac)


def _without_address(record: ContainerRecord, lost: Attachment) -> ContainerRecord:
    bare = replace(lost, address="", address_ipv6="", mac="")
    attachments = tuple(bare if one is lost else one for one in record.config.attachments)
    return record.changed(config=replace(record.config, attachments=attachments))


def _grants(told: Lease, asked: Attachment) -> bool:
    """Whether it has the addresses that were chosen. An earlier request may have left it."""
    return (
        asked.asked_address in ("", told.address)
        and asked.asked_ipv6 in ("", told.address, told.address_ipv6)
        and asked.asked_mac in ("", told.mac)
    )


def _with_address(asked: Attachment, told: Lease) -> Attachment:
    has = replace(asked, address=told.address, mac=told.mac)
    if asked.swarm is None or not asked.swarm.subnet_ipv6:
        return has
    subnets = asked.swarm.subnet, asked.swarm.subnet_ipv6
    return replace(has, address_ipv6=told.address_ipv6 or str(ipv6_beside(told.address, *subnets)))


def _dns_names(record: ContainerRecord, attachment: Attachment) -> tuple[str, ...]:
    """What others can ask for: the name of a container may have more letters than DNS has."""
    return tuple(name for name in names_of(record, attachment) if is_name(name))
