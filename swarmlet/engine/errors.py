"""Refusals of this package; *status* is Docker's HTTP status for each. The text says what to do."""

from __future__ import annotations

import errno

from swarmlet.runtime.failures import RuntimeFailure
from swarmlet.runtime.linux import program_name
from swarmlet.util import errorcodes

#: What a shell says of a command that is not there, that cannot be run, of all else.
NOT_FOUND, NOT_EXECUTABLE, FAILED = 127, 126, 128
EXEC_FAILED = "OCI runtime exec failed: exec failed: unable to start container process"


def command_failure(failure: RuntimeFailure) -> tuple[str, int]:
    """Why a command did not begin, with the words that clients look for, and its exit code."""
    is_execution = failure.step == "execute"
    # A virtual machine does all steps of a launch as one: the user may be missing, too.
    is_command = str(failure).startswith(("command ", "module "))
    if is_execution and is_command and failure.errno == errno.ENOENT:
        return f"{failure}: executable file not found in $PATH", NOT_FOUND
    if is_execution and failure.errno == errno.EACCES:
        return f"{failure}: permission denied", NOT_EXECUTABLE
    return str(failure), NOT_EXECUTABLE


def exec_refusal(failure: RuntimeFailure, command: str) -> str:
    """Say why *command* did not begin in a running container, as Docker does: clients search it."""
    if failure.step == "resolve_user":
        return str(failure)
    why = str(failure)
    if failure.step == "change_directory":
        folder = f'cwd ("{failure.path}") set in config.json'
        why = f"chdir to {folder} failed: no such file or directory"
    elif failure.step == "execute":
        if failure.errno == errno.EACCES:
            why = "permission denied"
        elif why == f'command "{program_name(command)}" not found in the image':
            stated = f"stat {command}: no such file or directory"
            why = stated if "/" in command else "executable file not found in $PATH"
        why = f'exec: "{command}": {why}'
    return f"{EXEC_FAILED}: {why}: unknown"


class LocalError(Exception):
    status: int = 500
    error_code = ""


#: Docker's words for what is not there, by which clients know it.
_NO_SUCH = {
    "network": "network {} not found",
    "volume": "get {}: no such volume",
    "plugin": 'plugin "{}" not found',
    "path": "Could not find the file {}",
}


class NoSuch(LocalError):
    """There is no container, network, volume or path in a container of that name."""

    status = 404

    def __init__(self, kind: str, reference: str) -> None:
        super().__init__(_NO_SUCH.get(kind, f"No such {kind}: {{}}").format(reference))
        self.kind, self.error_code = kind, f"no-such-{kind}".replace(" ", "-")


class Invalid(LocalError):
    """What was asked is invalid, or cannot be had here."""

    status = 400


class MissingSource(Invalid):
    """The source of a bind mount does not exist."""


class Forbidden(LocalError):
    status = 403


class Conflict(LocalError):
    """It cannot be done as things are now."""

    status = 409


class NameTaken(Conflict):
    error_code = errorcodes.NAME_TAKEN


class NoSpace(Conflict):
    error_code = errorcodes.NO_SPACE


def not_running(name: str, status: str) -> Conflict:
    """Refuse what needs a running container. Clients tell by Docker's words whether to wait."""
    if status == "restarting":
        return Conflict(f"Container {name} is restarting, wait until the container is running")
    if status == "paused":
        return Conflict(f"Container {name} is already paused")
    return Conflict(f"container {name} is not running")


class Refused(LocalError):
    """The managers of the swarm do not do it, or cannot be asked: their reason and its status."""

    def __init__(self, text: str, status: int) -> None:
        super().__init__(text)
        self.status = status


class StartFailed(LocalError):
    """The container could not be started; *code* is what a shell would say."""

    status = 400

    def __init__(self, text: str, code: int) -> None:
        super().__init__(text)
        self.code = code
        # By the words that Docker's client looks for, so that ours has the same exit code.
        self.error_code = errorcodes.infer_code(text)


class Taken(ValueError):
    """A port or an address cannot be had; the text says who has it and what to do."""


def name_in_use(name: str, container: str) -> Conflict:
    return NameTaken(
        f'Conflict. The container name "/{name}" is already in use by container "{container}". '
        "You have to remove (or rename) that container to be able to reuse that name."
    )


def not_connected(container: str, reference: str, *, is_up: bool) -> Forbidden:
    network = "network" if is_up else "the network"  # Docker's words: Terraform reads them
    return Forbidden(f"container {container} is not connected to {network} {reference}")
