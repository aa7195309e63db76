"""Calls on what one host has: the daemon itself, images, volumes, networks, and the disk.

One file a resource
    system.py     what this daemon is and sees: ping, version, info, events
    images.py     this node's images: list, load, save, tag, remove
    registries.py pull, import, push, search and manifests
    build.py      builds, with buildkit.py for BuildKit's clients
    installation.py   the versions of swarmlet on this node, which the leader changes
    netcheck.py   whether networks work, as seen from this node
    volumes.py    its named volumes
    directories.py    the directories of bind mounts, for backups
    networks.py   its own networks (bridge), in one list with the swarm's (overlay)
    disk.py       df, and prune: giving back what nothing needs, within prunefilters.py

What always holds
    - The answer is this host's, with or without a manager in reach; only the swarm's networks are
      looked up in the state and changed through Control.
"""
