"""Where the record of a container is kept: for good, or no longer than the host is up.

Sync: call it in a worker thread. A container that removes itself (--rm) ends with the host, so its
record need not outlive a power cut, and costs a disk no sync. What a power cut leaves of it, whole,
empty or not at all, only says that the rest is to be removed. Of any other container a record that
cannot be read is damage, and its files stay.
"""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from swarmlet.engine.records import ContainerRecord
from swarmlet.files.spares import Spares
from swarmlet.util.recordfile import DamagedRecord, read_record, write_record
from swarmlet.util.texts import shared_labels, shared_texts

#: Files in the directory of a container, which has one of them.
KEPT, EPHEMERAL = "record", "fleeting"


def is_ephemeral(record: ContainerRecord) -> bool:
    """Whether nothing of the container need outlive a power cut."""
    config = record.config
    # Anonymous volumes are in another directory: without the record nothing would remove them.
    passes = config.auto_remove or config.of_build
    return passes and not any(point.anonymous for point in config.mounts)


def keep(place: Path, record: ContainerRecord, spares: Spares | None = None) -> None:
    """Leave *record* in *place*. Raises OSError."""
    passing = is_ephemeral(record)
    name, other = (EPHEMERAL, KEPT) if passing else (KEPT, EPHEMERAL)
    write_record(place / name, record, sync=not passing, spares=None if passing else spares)
    # A disk that has become read-only refuses to remove also what is not there.
    if (place / other).exists():
        (place / other).unlink()


def find(place: Path) -> ContainerRecord | None:
    """Return the record in *place*; None if the rest of the directory is to be removed.

    Raises DamagedRecord.
    """
    record = read_record(place / KEPT, ContainerRecord)
    if record is not None:
        return record
    try:
        return read_record(place / EPHEMERAL, ContainerRecord)
    except DamagedRecord:
        return None


def sharing(record: ContainerRecord) -> ContainerRecord:
    """Return *record* with the texts of other records in place of equal ones.

    Each file repeats what its image says. Containers that fitted into memory when they were made
    must fit when they are read again.
    """
    config = record.config
    config = replace(
        config,
        labels=shared_labels(config.labels),
        env=shared_texts(config.env),
        entrypoint=config.entrypoint and shared_texts(config.entrypoint),
        command=config.command and shared_texts(config.command),
        exposed=shared_texts(config.exposed),
    )
    return replace(record, config=config)


def forget(place: Path) -> None:
    """Remove the record. Should a power cut bring it back, it says itself what is to be done."""
    for name in (KEPT, EPHEMERAL):
        (place / name).unlink(missing_ok=True)
