"""The networks, addresses and published ports of the containers that users run.

table.py        this host's own networks; interfaces.py checks the interfaces that they name
addressing.py   the addresses of containers, and the topology that is made of them
ports.py        published ports; routing.py has Docker's gateway modes
sandboxes.py    which containers have a network namespace, and which share one
overlays.py     containers on networks of the swarm
links.py        `--link`
"""
