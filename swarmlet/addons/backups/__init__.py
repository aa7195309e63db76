"""Scheduled backups of a swarm's state and volumes, in a repository of restic's.

    restic.py     calls restic
    catalog.py    pure: what a repository holds, what may be removed, what a restore takes
    archives.py   pure: lists, filters and patches the tar of a volume
    saving.py     one run; a manager starts it as a process of its own (__main__.py)
    sources.py    what there is to save       retention.py  removes old backups
    checking.py   finds and repairs damage    requests.py   `backup ls`, `verify` and the like
    contents.py   finds a backup, and restores one volume or directory
    restoring.py  restores a whole site       takeover.py   the mark that stops the original

A run streams the state and each volume into `restic backup --stdin`, as the same files that
`swarmlet backup` and `swarmlet volume backup` write. Restic takes the end of its input for success,
so a snapshot alone proves nothing. A run therefore ends with a manifest that names the snapshots
whose streams were whole. Only a manifest makes a backup, and only manifests count for retention.
"""
