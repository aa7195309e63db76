"""Other OCI runtimes in our place: crun, runc, or any program with their command line.

A spec that names a `runtime` is made by that program; logs, exits, limits, health, statistics,
adoption and removal stay ours. The life of one such container:

1. `Programs` (programs.py) knows which runtimes this host has: those of the daemon's settings, and
   the known ones on its PATH.
2. `Other` (maker.py) is the supervisor's `Maker` for them. Its plan (calls.py, pure) is for a child
   of the zygote that becomes the runtime: in a mount namespace of its own it mounts the root and
   the secrets, writes the bundle's config.json (bundle.py, pure) with the users that the image
   knows, and executes `RUNTIME create`.
3. The runtime ends. The container's process has lost its parent and is the zygote's child from
   then on (PR_SET_CHILD_SUBREAPER), which finds it by the pid file: "created". Its output goes to
   the same FIFOs, its end is reaped like any other's, and a next zygote adopts it by pid.
4. `start`, `kill`, `exec` and `delete` are calls of the same kind.

The container has the groups that our own would have, made and limited by us: so every limit can be
changed while it runs. On a host with cgroup v1 and v2 the runtime is shown v1 alone, since crun
refuses both; the cgroup2 is the container's all the same, because the runtime is born in it.

Its root file system is mounted in the namespace of the call and in the container's, never in the
host's; the runtime's own state lies in the container's run directory and goes with it.

Users of its own (bundle.py): the user namespace is there first, since the overlay must belong to
it, and the runtime joins it by path. crun and runc can, others are not asked to (programs.py).

Left out, and refused by name: mounts that are shared back to the host, Landlock; with users of its
own also the processes or the users of another container, and a domain name.
"""
