"""The volumes of this host, for containers of every owner.

store.py         their directories and records; options.py parses the driver's options
prepare.py       makes the mounts of a container ready; populate.py copies from the image
mounts.py        mounts a volume's file system for its first user, with filesystems.py and
                 mounthelper.py, and waits for late disks
fileservers.py   keeps a file server that hangs from holding up the daemon
replicated.py    which names mean replicated volumes; disks.py and diskhelper.py mount those
directories.py   which sources of bind mounts hold data of this host alone
anonymous.py     the anonymous volumes of tasks
backup.py        `volume backup` and `volume restore`
fingerprint.py   tells `volume move` whether a volume has changed
"""
