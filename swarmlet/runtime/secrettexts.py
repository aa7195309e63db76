"""Values of secrets in a container's variables and arguments.

The container's spec has placeholders, because it is written to the disk and shown by `inspect`.
The values are put in when a process is made. For later processes (exec, health checks) they are
kept in the container's run directory, which is in memory and outlives the daemon.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping

from swarmlet.runtime.rootfs import Place
from swarmlet.runtime.spec import Process
from swarmlet.runtime.values import changed

FILE = "secret-texts.json"


def filled_in(process: Process, texts: Mapping[str, str]) -> Process:
    """Return *process* with each placeholder among the keys of *texts* replaced by its value."""
    if not texts:
        return process
    # In one pass, so that a value which looks like another placeholder stays as it is.
    pattern = re.compile("|".join(map(re.escape, texts)))

    def fill(words: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(pattern.sub(lambda match: texts[match[0]], word) for word in words)

    return changed(process, args=fill(process.args), env=fill(process.env))


def keep(place: Place, texts: Mapping[str, str]) -> None:
    """Raises OSError."""
    if texts:
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
        with open(os.open(f"{place.run}/{FILE}", flags, 0o600), "w", encoding="ascii") as file:
            json.dump(dict(texts), file)


def with_variables(process: Process, place: Place) -> Process:
    """Return a further *process* of the container with the secrets in its variables."""
    try:
        with open(f"{place.run}/{FILE}", encoding="ascii") as file:
            texts = json.load(file)
    except FileNotFoundError:
        return process
    # Not in its arguments: error messages quote those.
    return changed(process, env=filled_in(process, texts).env)
