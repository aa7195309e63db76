"""The `code` that stands beside the `message` of each refusal of the API.

Programs decide by the code, so that messages can be improved. Besides those below, what is not
found has `no-such-KIND`, such as `no-such-volume`. Other refusals have the code of their status.
"""

OUT_OF_SEQUENCE = "out-of-sequence"  # the object has changed since the version that was given
NAME_TAKEN = "name-taken"
PORT_TAKEN = "port-taken"
IMMUTABLE = "immutable"  # such as the content of a secret
UNKNOWN_ROUTE = "unknown-route"  # as when the daemon is older than the client
UPGRADE_UNFINISHED = "upgrade-unfinished"  # it needs all managers on this release
NOT_EMPTY = "not-empty"  # of the target of a restore
NO_SPACE = "no-space"
NO_SUCH_IMAGE = "no-such-image"
NO_SUCH_VOLUME = "no-such-volume"
COMMAND_NOT_FOUND = "command-not-found"
COMMAND_NOT_EXECUTABLE = "command-not-executable"

BY_STATUS = {
    400: "invalid",
    401: "unauthenticated",
    403: "forbidden",
    404: "not-found",
    409: "conflict",
    413: "too-large",
    429: "too-many-requests",
    501: "not-supported",
    503: "unavailable",
    504: "outcome-unknown",
    507: NO_SPACE,
}
#: Release 1.0.0 sends no codes, and its leader answers during an upgrade. Docker sends none either.
_WORDS_OF_1_0 = {
    "out of sequence": OUT_OF_SEQUENCE,
    "is already published by service": PORT_TAKEN,
    "already exists": NAME_TAKEN,
    "is already in use by container": NAME_TAKEN,
    "cannot be changed": IMMUTABLE,
    "page not found": UNKNOWN_ROUTE,
    "holds files already": NOT_EMPTY,
    "no space for a copy": NO_SPACE,
    "No such image": NO_SUCH_IMAGE,
    "no such volume": NO_SUCH_VOLUME,
    "executable file not found": COMMAND_NOT_FOUND,
    "no such file or directory": COMMAND_NOT_FOUND,
    "permission denied": COMMAND_NOT_EXECUTABLE,
}


def infer_code(message: str) -> str:
    """Return the code of a refusal that came without one; "" if its words do not tell."""
    return next((code for words, code in _WORDS_OF_1_0.items() if words in message), "")
