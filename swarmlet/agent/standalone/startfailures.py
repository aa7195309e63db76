"""What the user is told of a start that failed. Pure."""

from __future__ import annotations

from collections.abc import Callable

from swarmlet.agent.errors import UnusableTemplate
from swarmlet.agent.network import NetworkFailed
from swarmlet.agent.standalone.errors import FAILED, LocalError, StartFailed, Taken, command_failure
from swarmlet.fields.errors import SpecError
from swarmlet.images.errors import ImageError
from swarmlet.runtime.failures import RuntimeFailure, explained

#: Failures that a start may meet on this host; everything else is a bug.
WORLD = (
    RuntimeFailure,
    SpecError,
    NetworkFailed,
    ImageError,
    UnusableTemplate,
    Taken,
    OSError,
)


def start_failure(exc: Exception, explain: Callable[[Exception], str]) -> LocalError:
    """What the user is told, in words that Docker's client knows the exit code by.

    *explain* has the words for a bug.
    """
    if isinstance(exc, LocalError):
        return exc
    if not isinstance(exc, WORLD):
        return StartFailed(explain(exc), FAILED)
    text, code = explained(exc) if isinstance(exc, OSError) else str(exc), FAILED
    if isinstance(exc, RuntimeFailure) and exc.step == "execute":
        text, code = command_failure(exc)
    elif isinstance(exc, Taken):
        text = f"driver failed programming external connectivity: {text}"
    return StartFailed(text, code)
