"""A container as a small virtual machine, for code that is not trusted: `--runtime vm`.

The usual container stays around the machine: network, limits, logs, signals, adoption and removal
are its own. What runs in it is monitor.py with QEMU, in a root of their own that has the host's
programs to read; below it lies the image's root file system with its volumes, and the machine has
that by 9p. The life of one:

1. `Machines` (planning.py) has the machine's kernel and initrd made once (boot.py), and a plan
   (planning.py, pure): the birth of any container, but with QEMU's root around the image's.
2. monitor.py starts QEMU in the place of execve. guest.py is the machine's first process. Between
   them is one port with the streams of all processes (relay.py).
3. The command, and each exec, is a fork of guest.py that does the steps of its launch: the same
   ones as in a container, with the same words when they fail.
4. The machine's connections are QEMU's, made in the container's network: so names, virtual
   addresses and whatever networks are connected later work as in any container. For others QEMU
   listens where the machine does.

Left out, and refused by name: users of its own, the host's or another container's namespaces but
for a network, and devices. Not there: IPv6 from outside, and raw sockets beyond the machine.
"""
