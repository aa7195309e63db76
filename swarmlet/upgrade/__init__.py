"""The versions of swarmlet on one host, and the switch from one to another.

`scripts/package` builds a version as one directory tree with its own Python. Such trees lie side by
side, and a link says which one the service starts.

The life of an upgrade on a node
    1. archive.py unpacks the package beside the running version.
    2. trial.py asks for one start of the new version, restarts the daemon and watches it.
    3. Only when that daemon has been healthy for a while does layout.py move the link.

The leader decides which node is next (manager/upgrades.py), and has it run __main__.py.
`swarmlet install` and the Debian package take the same steps (setup/package.py).

What always holds
    - The link points to a version that has worked on this host. So after a crash or a power cut at
      any step, the service starts such a version, and the new one has no part in that.
    - The files of a version never change, and stay as long as a process runs from them.
    - Nothing is stored in a format that a version to which the node may go back cannot read.
      `usable_level` in layout.py is the one gate for that.
"""
