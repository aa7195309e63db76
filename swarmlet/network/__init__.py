"""The networking of one host: what its containers need, kept in the kernel through `overlay`.

controller.py   one loop that applies the topology; containers wait here for their sandbox
needs.py        what the assignment and the local containers need, which topology.py,
                discovery.py, lans.py and local.py turn into an overlay.Topology
assigned.py     what the engine must know of the assignment, as plain values
encryption.py   WireGuard for encrypted networks, with the keys of tunnelkeys.py
nattunnel.py    the tunnel to nodes behind NAT, which natpeers.py chooses
election.py     which node holds a floating IP; daemon/floatingips.py carries that out
pathmtu.py      the largest packet that reaches each node
ipv6proxy.py    published ports for IPv6 clients; reservations.py keeps other programs off ports
host.py         the ports and addresses that the host uses itself, with interfaces.py
sockets.py      what a container listens on
sysctls.py      limits of the kernel that many containers would reach
check/          `net check`
"""
