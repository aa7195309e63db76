"""Where the record of a container is kept: for good, or no longer than the host is up.

Sync: call it in a worker thread. A container that removes itself (--rm) ends with the host, so its
record need not outlive a power cut, and costs a disk no sync. What a power cut leaves of it, whole,
empty or not at all, only says that the rest is to be removed. Of any other container a record that
cannot be read is damage, and its files stay.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from swarmlet.agent.standalone.records import ContainerRecord
from swarmlet.agent.standalone.store import DamagedRecord, read_record, write_record

#: Files in the folder of a container, which has one of them.
KEPT, FLEETING = "record", "fleeting"


def is_fleeting(record: ContainerRecord) -> bool:
    """Whether nothing of the container need outlive a power cut."""
    config = record.config
    # Anonymous volumes are in another folder: without the record nothing would remove them.
    passes = config.auto_remove or config.of_build
    return passes and not any(point.anonymous for point in config.mounts)


def keep(place: Path, record: ContainerRecord) -> None:
    """Leave *record* in *place*. Raises OSError."""
    passing = is_fleeting(record)
    name, other = (FLEETING, KEPT) if passing else (KEPT, FLEETING)
    write_record(place / name, record, sync=not passing)
    # A disk that has become read-only refuses to remove also what is not there.
    if (place / other).exists():
        (place / other).unlink()


def find(place: Path) -> ContainerRecord | None:
    """Return the record in *place*; None if the rest of the folder is to be removed.

    Raises DamagedRecord.
    """
    record = read_record(place / KEPT, ContainerRecord)
    if record is not None:
        return record
    try:
        return read_record(place / FLEETING, ContainerRecord)
    except DamagedRecord:
        return None


def sharing(record: ContainerRecord, texts: dict[str, str]) -> ContainerRecord:
    """Return *record* with the *texts* of other records in place of equal ones; add the rest.

    Each file repeats what its image says. Containers that fitted into memory when they were made
    must fit when they are read again.
    """

    def one(text: str) -> str:
        return texts.setdefault(text, text)

    config = record.config
    config = replace(
        config,
        labels={one(key): one(value) for key, value in config.labels.items()},
        env=tuple(map(one, config.env)),
        entrypoint=config.entrypoint and tuple(map(one, config.entrypoint)),
        command=config.command and tuple(map(one, config.command)),
        exposed=tuple(map(one, config.exposed)),
    )
    return replace(record, config=config)


def forget(place: Path) -> None:
    """Remove the record. Should a power cut bring it back, it says itself what is to be done."""
    for name in (KEPT, FLEETING):
        (place / name).unlink(missing_ok=True)
