"""What the daemon and the command line agree on about restores. Pure."""

from typing import Final

REHEARSE, TAKE_OVER = "rehearse", "take-over"
#: The status with which the API asks for one of the two.
MODE_REQUIRED: Final = 428
#: In the state directory. The bind mounts of a rehearsal are below it.
REHEARSAL_FOLDER: Final = "rehearsal"
#: Above any Cluster.takeover.
TAKEOVER_MAX: Final = 2**53
