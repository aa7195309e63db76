"""The ids and annotations of tasks' containers, and what can be read from them. Pure.

The id of a task's container is the task's, filled up with zeros, and then the attempt: 64
hexadecimal digits, as tools expect. Where the task's id has other letters, or 0.2.0
made the container, it is TASK.ATTEMPT. That of a sidecar is KEY.TASK.ATTEMPT.NAME.LIFE: the key
tells them apart where the first 12 characters are shown, or typed.
"""

from __future__ import annotations

import hashlib
import re

from swarmlet.model import TaskId
from swarmlet.model.identifiers import ID_CHARACTERS
from swarmlet.util.numerals import SHORT_ID, is_number

LABEL_PREFIX = "com.docker.swarm."


#: The annotation by which a container is a task's.
TASK_ID = f"{LABEL_PREFIX}task.id"


TASK_NAME = f"{LABEL_PREFIX}task.name"


#: The annotation with the names of the devices that it has for itself.
DEVICES = "swarmlet.devices"


_DIGITS = 64
_TASK = re.compile(f"[0-9a-f]{{{ID_CHARACTERS}}}")
#: No random id has so many zeros.
_ZEROS = "0" * 30


def container_id(task: str, attempt: int) -> str:
    """The id of the own container of *task*."""
    if _TASK.fullmatch(task):
        return f"{task}{attempt:0{_DIGITS - ID_CHARACTERS}d}"
    return f"{task}.{attempt}"


def dotted(container: str) -> str:
    """Return the id of a task's own container as TASK.ATTEMPT, and any other as it is."""
    if len(container) == _DIGITS and container.startswith(_ZEROS, ID_CHARACTERS):
        return f"{container[:ID_CHARACTERS]}.{container[ID_CHARACTERS:].lstrip('0') or 0}"
    return container


def undotted(reference: str) -> str:
    """The other way round: users may name a task's container as TASK.ATTEMPT."""
    task, _, number = reference.partition(".")
    return container_id(task, int(number)) if is_number(number) else reference


def sidecar_id(container: str, name: str, life: int) -> str:
    """The id of a sidecar of *container*, which is started for the *life*-th time."""
    return with_key(f"{dotted(container)}.{name}.{life}")


def with_key(id_: str) -> str:
    key = hashlib.sha256(id_.encode()).hexdigest()[:SHORT_ID]
    if dotted(id_) != id_:  # in place of some zeros
        return f"{key}{id_[:ID_CHARACTERS]}{id_[ID_CHARACTERS + SHORT_ID :]}"
    return f"{key}.{id_}"


def is_by_key(reference: str, id_: str) -> bool:
    """Whether *reference* is with_key() of *id_*, or its short form. A name like `db` is not."""
    return len(reference) >= SHORT_ID and with_key(id_).startswith(reference)


def task_of(container: str) -> TaskId:
    """The task of a container, by the container's id."""
    return TaskId(_parts(container)[0])


def attempt_of(container: str) -> int:
    """Which attempt at its task the container is, by its id."""
    number = _parts(container)[1]
    return int(number) if is_number(number) else 0


def sidecar_of(container: str) -> str:
    """The name of a sidecar, by the id of its container; "" of the task's own."""
    return _parts(container)[2]


def _parts(container: str) -> tuple[str, str, str]:
    parts = dotted(container).split(".")
    if len(parts) == 5:
        return parts[1], parts[2], parts[3]
    return parts[0], parts[-1], ""
