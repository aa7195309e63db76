"""What the zygote and the daemon agree on. It is apart so that the daemon need not load the zygote.

The requests are described in zygote.py.
"""

import sys

#: Raise it with any change of the zygote: a daemon replaces one of another version.
VERSION = 26
#: An upgrade of the system removes the last Python, and with it what a zygote loads late.
PYTHON = "{}.{}".format(*sys.version_info)
#: In the run directory.
SOCKET = "zygote.sock"
#: In a container's directory: the notes of its start and of its exit.
LIFE_FILE, EXIT_FILE = "life.json", "exit.json"
