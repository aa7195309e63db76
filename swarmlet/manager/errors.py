"""Why a manager refuses: each says what, why and what to do, and its HTTP status."""

from __future__ import annotations

from swarmlet.fields.errors import SpecError
from swarmlet.util import errorcodes

__all__ = [
    "Ambiguous",
    "BadRequest",
    "Conflicting",
    "ControlError",
    "Denied",
    "Exhausted",
    "Immutable",
    "NameTaken",
    "NoPreviousSpec",
    "NoSuchImage",
    "NotFound",
    "OutOfSequence",
    "PortTaken",
    "SpecError",
    "TooLarge",
    "Unavailable",
    "Unclear",
]


class ControlError(Exception):
    """Base of all refusals; str() is what the user reads."""

    status = 500
    error_code = ""


class BadRequest(ControlError):
    """What was given is invalid, such as a token, or something else has to be done first."""

    status = 400


class Denied(ControlError):
    status = 403


class NoPreviousSpec(BadRequest):
    def __init__(self, service: str) -> None:
        # Docker's words, which clients look for.
        super().__init__(f"service {service} does not have a previous spec to go back to")


class NotFound(ControlError):
    status = 404

    def __init__(self, kind: str, reference: str) -> None:
        super().__init__(f"{kind} {reference} not found")
        self.error_code = f"no-such-{kind}".lower().replace(" ", "-").replace("_", "-")


class NoSuchImage(ControlError):
    status = 404
    error_code = errorcodes.NO_SUCH_IMAGE


class Ambiguous(ControlError):
    status = 400

    def __init__(self, kind: str, reference: str, count: int) -> None:
        super().__init__(
            f"{kind} {reference} is ambiguous ({count} matches found); give its whole id"
        )


class Conflicting(ControlError):
    """A name or port is taken, or a thing is still in use."""

    status = 409


class NameTaken(Conflicting):
    error_code = errorcodes.NAME_TAKEN


class PortTaken(SpecError):
    error_code = errorcodes.PORT_TAKEN


class Immutable(SpecError):
    error_code = errorcodes.IMMUTABLE


class OutOfSequence(ControlError):
    """The object changed since the caller looked at it."""

    status = 409
    error_code = errorcodes.OUT_OF_SEQUENCE

    def __init__(self, kind: str, given: int, current: int) -> None:
        super().__init__(
            f"update out of sequence: {kind} is at version {current}, not {given}; "
            "look at it again and repeat the change"
        )


class TooLarge(ControlError):
    """What was asked for does not fit into the log."""

    status = 413


class Unavailable(ControlError):
    """No leader, or no quorum; nothing was changed."""

    status = 503


class Unclear(Unavailable):
    """The leader was lost on the way: the change may have been made, or not."""

    status = 504


class Exhausted(Exception):
    """No address, subnet, VNI or port is left; the text says of what."""
