"""The configuration of an image: how its process starts, and what its layers must be.

Pure. The digest of this document is the image's id, so one that was read is kept as bytes and never
written again; encode_config is for images that are made here.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any

from swarmlet.fields.reader import AnyCase, Field
from swarmlet.images.document import read_document, write_document
from swarmlet.images.errors import BadManifest
from swarmlet.images.manifest import LAYERS_MAX, Platform
from swarmlet.images.reference import Digest, is_digest
from swarmlet.util.records import dataclass
from swarmlet.util.texts import shared_labels, shared_texts

#: The file that the module of an OCI artifact for WebAssembly becomes.
WASM_FILE = "module.wasm"
#: Entries of the history: one an instruction, with and without a layer.
HISTORY_MAX = 5_000


@dataclass(frozen=True, slots=True)
class Healthcheck:
    """How to ask a container whether it is well. Durations are nanoseconds; 0 is the default."""

    test: tuple[str, ...]
    interval: int = 0
    timeout: int = 0
    start_period: int = 0
    start_interval: int = 0
    retries: int = 0


@dataclass(frozen=True, slots=True)
class History:
    created: str = ""
    created_by: str = ""
    author: str = ""
    comment: str = ""
    empty_layer: bool = False


@dataclass(frozen=True, slots=True, weakref_slot=True)
class ImageConfig:
    """What the image's maker said; the user's spec may override all but the platform.

    *diff_ids* are the digests of the uncompressed layers, bottom first. For *entrypoint*, *cmd* and
    *shell* None is "not said" and () is "nothing".
    """

    architecture: str
    os: str = "linux"
    variant: str = ""
    created: str = ""
    author: str = ""
    user: str = ""
    env: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    working_dir: str = ""
    labels: Mapping[str, str] = frozendict()
    exposed_ports: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    stop_signal: str = ""
    healthcheck: Healthcheck | None = None
    on_build: tuple[str, ...] = ()
    shell: tuple[str, ...] | None = None
    diff_ids: tuple[Digest, ...] = ()
    history: tuple[History, ...] = ()

    @property
    def platform(self) -> Platform:
        return Platform(self.os, self.architecture, self.variant)

    @property
    def argv(self) -> tuple[str, ...]:
        """What runs when the user says nothing else: entry point, then command."""
        return (*(self.entrypoint or ()), *(self.cmd or ()))

    @property
    def created_at(self) -> float:
        return moment_of(self.created)


def moment_of(created: str) -> float:
    """Seconds since 1970; 0.0 where the maker gave no time, or none that can be read."""
    try:
        return datetime.fromisoformat(created).timestamp()
    except ValueError, OverflowError, OSError:
        return 0.0


def decode_config_untrusted(data: bytes) -> ImageConfig:
    """Return the configuration that *data* is, or raise BadManifest with the path."""
    document = read_document(data, what="an image's configuration")
    if document["layerDigests"].is_given:
        return _read_module_config(document)
    inner = document["config"]

    def setting[T](name: str, read: Callable[[Field], T]) -> T:
        """Nix writes the name as its user typed it, and Docker reads it in any case."""
        with suppress(BadManifest):  # a stored image may have nonsense where we did not look
            return read(AnyCase(inner.value, inner.path, inner.error)[name])
        return read(inner[name])

    return ImageConfig(
        architecture=document["architecture"].text(""),
        os=document["os"].text("linux"),
        variant=document["variant"].text(""),
        created=document["created"].text(""),
        author=document["author"].text(""),
        user=setting("User", _read_user),
        env=setting("Env", _read_env),
        entrypoint=setting("Entrypoint", _words_or_none),
        cmd=setting("Cmd", _words_or_none),
        working_dir=setting("WorkingDir", _read_text),
        labels=shared_labels(setting("Labels", Field.text_map)),  # they repeat those of a base
        exposed_ports=tuple(sorted(setting("ExposedPorts", Field.members))),
        volumes=tuple(sorted(setting("Volumes", Field.members))),
        stop_signal=setting("StopSignal", _read_text),
        healthcheck=setting("Healthcheck", _read_healthcheck),
        on_build=setting("OnBuild", Field.texts),
        shell=setting("Shell", _words_or_none),
        diff_ids=_read_diff_ids(document["rootfs"].required()),
        history=_read_history(document["history"]),
    )


def _read_module_config(document: Field) -> ImageConfig:
    """Read the configuration of an OCI artifact whose one layer is a WebAssembly module."""
    return ImageConfig(
        architecture="wasm",
        os=document["os"].text("wasip1"),
        created=document["created"].text(""),
        author=document["author"].text(""),
        entrypoint=(f"/{WASM_FILE}",),
        diff_ids=_read_digests(document["layerDigests"]),
    )


def _read_text(entry: Field) -> str:
    return entry.text("")


def _read_user(entry: Field) -> str:
    """An id without quotes counts, too: to pass it over would run the image as root."""
    return str(entry.value) if type(entry.value) is int else entry.text("")


def _words_or_none(entry: Field) -> tuple[str, ...] | None:
    """None and the empty list differ: an empty `Cmd` clears, an absent one inherits."""
    return entry.words() if entry.is_given else None


def _read_env(entry: Field) -> tuple[str, ...]:
    for variable in entry.items():
        if variable.text("").startswith("="):
            variable.refuse("a variable without a name")
    return shared_texts(entry.texts())


def _read_healthcheck(entry: Field) -> Healthcheck | None:
    if not entry.is_given:
        return None
    return Healthcheck(
        entry["Test"].texts(),
        entry["Interval"].integer(0, least=0),
        entry["Timeout"].integer(0, least=0),
        entry["StartPeriod"].integer(0, least=0),
        entry["StartInterval"].integer(0, least=0),
        entry["Retries"].integer(0, least=0),
    )


def _read_diff_ids(rootfs: Field) -> tuple[Digest, ...]:
    kind = rootfs["type"].text("layers")
    if kind != "layers":
        rootfs["type"].refuse(f"{kind!r} is not made of layers")
    return _read_digests(rootfs["diff_ids"])


def _read_digests(entries: Field) -> tuple[Digest, ...]:
    found = []
    for entry in entries.items(most=LAYERS_MAX):
        if not is_digest(entry.text()):
            entry.refuse(f"{entry.text()[:80]!r} is not a SHA-256 digest")
        found.append(Digest(entry.text()))
    return tuple(found)


def _read_history(history: Field) -> tuple[History, ...]:
    return tuple(
        History(
            entry["created"].text(""),
            sys.intern(entry["created_by"].text("")),
            entry["author"].text(""),
            entry["comment"].text(""),
            entry["empty_layer"].value is True,
        )
        for entry in history.items(most=HISTORY_MAX)
    )


def encode_config(config: ImageConfig, extras: Mapping[str, str] | None = None) -> bytes:
    """Return the document of *config*, without what was not said; decoding gives it back.

    *extras* are members of other programs, which are not read here.
    """
    health = config.healthcheck
    process: dict[str, Any] = {
        "User": config.user,
        "ExposedPorts": {port: {} for port in config.exposed_ports},
        "Env": list(config.env),
        "Entrypoint": config.entrypoint,
        "Cmd": config.cmd,
        "Healthcheck": _write_healthcheck(health) if health else None,
        "Volumes": {volume: {} for volume in config.volumes},
        "WorkingDir": config.working_dir,
        "OnBuild": list(config.on_build),
        "Labels": dict(config.labels),
        "StopSignal": config.stop_signal,
        "Shell": config.shell,
    }
    document: dict[str, Any] = {
        "created": config.created,
        "author": config.author,
        "architecture": config.architecture,
        "os": config.os,
        "variant": config.variant,
        "config": _said(process),
        "rootfs": {"type": "layers", "diff_ids": list(config.diff_ids)},
        "history": [_write_history(entry) for entry in config.history],
    }
    # The architecture, the system and the layers must stand there even when they are empty.
    required = {key: document[key] for key in ("architecture", "os", "config", "rootfs")}
    return write_document(_said(document) | required | dict(extras or {}))


def _write_healthcheck(health: Healthcheck) -> dict[str, Any]:
    return {
        "Test": list(health.test),
        **_said(
            {
                "Interval": health.interval,
                "Timeout": health.timeout,
                "StartPeriod": health.start_period,
                "StartInterval": health.start_interval,
                "Retries": health.retries,
            }
        ),
    }


def _write_history(entry: History) -> dict[str, Any]:
    return _said(
        {
            "created": entry.created,
            "created_by": entry.created_by,
            "author": entry.author,
            "comment": entry.comment,
            "empty_layer": entry.empty_layer,
        }
    )


def _said(members: dict[str, Any]) -> dict[str, Any]:
    """Leave out what was not said; an empty tuple was (Entrypoint, Cmd, Shell)."""
    return {key: value for key, value in members.items() if value or value == ()}
