"""The containers that a daemon finds on the disk when it starts, whole or damaged."""

from __future__ import annotations

import logging
import time
from contextlib import suppress

from swarmlet.agent.building import MARK
from swarmlet.agent.standalone import recordfiles
from swarmlet.agent.standalone.errors import FAILED
from swarmlet.agent.standalone.holdings import Holdings
from swarmlet.agent.standalone.lifecycle import Stage
from swarmlet.agent.standalone.records import NO_NETWORK, ContainerConfig, ContainerRecord, Ended
from swarmlet.agent.standalone.store import DamagedRecord
from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.validation import is_container_id
from swarmlet.util.numerals import SHORT_ID

logger = logging.getLogger(__name__)

#: Of a container whose record is damaged: a digest that no image has.
NO_IMAGE = "sha256:" + "0" * 64


def read_all(own: Holdings) -> tuple[list[ContainerRecord], dict[str, str]]:
    """The records, and what is wrong with the others, by the ids of their containers."""
    if not own.folder.is_dir():
        return [], {}
    found, damaged = [], {}
    for place in sorted(p for p in own.folder.iterdir() if is_container_id(p.name)):
        try:
            record = recordfiles.find(place)
        except DamagedRecord as exc:
            logger.error("container not read reason=%s", exc)
            if place.is_dir():
                damaged[place.name] = str(exc)
            continue
        if record is None:
            # The record is removed last, or was never written: no container has what is left.
            own.starter.remove_remains(place)
        else:
            found.append(recordfiles.sharing(record))
    return found, damaged


async def stand_in(own: Holdings, id_: str, damage: str) -> None:
    """List a container whose record is damaged, for its user to see, and to remove.

    Its process is ended, for nobody knows its networks and ports. Its files and its log stay.
    """
    state = own.supervisor.state_of(id_)
    if state is not None and state.status.alive:
        with suppress(RuntimeFailure, OSError):
            await own.supervisor.kill(id_, "SIGKILL")
    name = state.spec.annotations.get(MARK, "") if state is not None else ""
    if not name or own.holder_of(name):
        name = f"damaged-{id_[:SHORT_ID]}"
    now = time.time()
    record = ContainerRecord(
        id=id_,
        name=name,
        created_at=state.created_at if state is not None else now,
        config=ContainerConfig(image="unknown", command=("unknown",), network=NO_NETWORK),
        image=NO_IMAGE,
        image_id=NO_IMAGE,
        started_at=now,
        ended=Ended(code=FAILED, at=now),
    )
    container = own.table[id_] = own.new(record, Stage.RESTING)
    container.damage = f"{damage}; `swarmlet rm {name}` removes the container"
