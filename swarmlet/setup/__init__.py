"""The machine's side of swarmlet: is it fit, the unit of systemd, and taking all of it away again.

None of this runs in the daemon. `swarmlet doctor` looks whether the kernel and its settings can
carry containers, `install` writes the unit that starts the daemon with the machine, and `uninstall`
removes the unit, what the kernel still holds, and with --purge the state. Run from a package,
`install` first copies the program into place (package.py).

The life of a machine. Doctor names what is missing and the file or package that mends it; install
is run once; after an upgrade of the package the unit stays as it is; uninstall needs no daemon, so
that it also works after a failed one.

What always holds: what is not ours is not touched, and each step may be repeated after a power cut.
"""
