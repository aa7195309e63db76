"""The steps by which a virtual machine is a container's command (keeper.py).

Pure; beside those of ../steps.py, in whose lists they are.
"""

from __future__ import annotations

from swarmlet.runtime.modulesteps import RunModule
from swarmlet.runtime.values import value

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, TypeAlias


@value
class LoadKeeper:
    """Load what RunMachine and AskMachine need, while the host's files are there."""


@value
class RunMachine:
    """Run a machine in the place of Execute: *plan* is that of its command.

    *qemu* is its command without a card, which *network* adds; *setup* is for guest.py.
    """

    qemu: tuple[str, ...]
    network: tuple[str, ...]
    setup: dict[str, Any]
    plan: bytes
    seccomp: bytes | None


@value
class AskMachine:
    """Have the machine that runs already do *plan*, in the place of Execute."""

    plan: bytes
    seccomp: bytes | None


#: Commands that are not executed: the child itself runs them.
EngineStep: TypeAlias = RunModule | RunMachine | AskMachine
