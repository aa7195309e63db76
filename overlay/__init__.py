"""Addresses, names and load balancing for the containers of one host among many.

The problem
===========

A task must have an address that every other task on its network can reach, whatever host each is
on; a name that finds it; a share of its service's connections; and, if it publishes a port, clients
from outside on every host of the cluster. Nothing in between may change who the client is, and
nothing may stay wrong for long when another program changes the kernel's configuration.

The library knows nothing of swarmlet. One host's share of the cluster comes in as a Topology
(topology.py), a value; what it asks for is in the kernel when Reconciler.converge() returns.

The life of a change
====================

1. The agent builds a Topology from what the managers told it and calls `converge(topology)`.
2. desired.py turns it into a set of resources (resources.py): namespaces, links and their
   settings, addresses, routes, rules, forwarding entries, neighbours, nft tables. A resource is a
   value; equal sets are equal kernels.
3. plan.py gives the operations from what was wanted before to that: stale things go, in reverse
   order of building; missing ones come; what can be set in place is, so that no packet finds a gap.
4. kernel.py does them, in batches, going on past what the kernel refuses.
5. Where that may have gone otherwise, and everywhere after a start, kernel.py reads what is ours,
   by netlink.py (whose only library is rtnetlink.py), nftables.py and /proc/sys, into a set of the
   same resources. 3 and 4 are done from there, until nothing differs; or NotConverged says what
   does.
6. staleflows.py says which flows and neighbours the kernel should forget: a map decides the next
   connection, but the kernel remembers those before. arp.py does the same for a LAN.
   Where hundreds of sandboxes get new rules or have to forget, they do so in steps (backlog.py).
   flush.py looks only at those that have talked to what changed (contacts.py).
7. names.views(topology) goes to Resolver.update(), which answers 127.0.0.11 in each sandbox.

The looks and changes run in a thread with file descriptors of its own (fdthread.py), because
libnftables cannot live among more than a thousand.

Every 30 seconds the whole host is read so. No step is undone when a later one
fails: a half-applied plan is another actual state, and is planned from. The same holds for a daemon
that was killed anywhere and starts again: it reads, and finds nothing or something to do.

The life of a packet
====================

Task a on host 1 connects to `http://web/`. The resolver says 10.1.0.100, a virtual IP. In a's own
namespace the nft table (rulesets.py) makes it the next backend's address (loadbalancer.py):
10.1.0.12 on host 2. a asks for its MAC by ARP; on host 1's bridge of the network, vx0 answers from
its neighbour table. The frame goes to vx0, whose forwarding table knows the VTEP of the MAC, and
over the underlay to host 2, where the bridge's static table knows the port. (Where the kernel can,
a program of eBPF with the same table takes the frame past both bridges: fastpath.py.) The backend
sees a's own address, and its answer comes back the same way; a's namespace turns the source into
the virtual IP.

A client outside connects to port 8080 of host 3. The host's table picks a backend's address on
the ingress network and sends the packet there through `swl-ingress`, source unchanged. In the
backend's namespace the frame's source MAC tells which host it came in by; that becomes the
connection's mark, answers carry the mark, a rule routes marked packets through that host's ingress
address, and there the translation is undone. Masqueraded are only clients that would else talk to
themselves: the host's loopback addresses, and tasks that use their own host's port. Where the
ingress network has IPv6, IPv6 clients take the same way (mesh.py).

Invariants
==========

- plan(x, x) == []; from any kernel, after two looks, the wanted one, also when interrupted.
- A second apply changes nothing; a daemon that restarts changes nothing.
- In the host's namespace only interfaces with our alias, an nft table of ours for IPv4 and one for
  IPv6, two rules in each of Docker's chains for others, and routes and rules with our protocol
  number are ever touched. In a sandbox the same: its task may have its own, and where it manages
  its network, what it has made of ours stays (selfmanaged.py).
- The host's namespace holds two interfaces of ours, however many tasks there are; the bridges
  have namespaces of their own (desired.py), where no firewall of the host meets our frames.
  A network of this host alone adds one (hostlinks.py); by an internal one's nothing is forwarded.
- No frame is learned from, and none is flooded beyond its host but on networks for multicast; only
  there does ARP cross the underlay.
- A sandbox's port accepts its own MAC only; the mesh accepts entry hosts' MACs only; VXLAN frames
  of our networks are accepted from the cluster's VTEPs only, and no sandbox can send any, but one
  on a LAN by a packet socket (underlay.py); nothing on the wire reaches 127/8.
- No sandbox begins a connection by its host under an address of another network (antispoofing.py).
- No sandbox gets the packets of another network by claiming an address: where networks share a
  link, neighbours are set and not asked for.
- A port or virtual IP without backends refuses at once; it never hangs.
- A port that a program of the host listens on (sockets.py) is left to it, whatever is published.
- What an encrypted network sends to other hosts leaves through WireGuard or not at all (tunnel.py).
- No packet is fragmented: overlay MTU = underlay MTU - 50, and the mesh clamps segments at both
  ends. Only an underlay that is too narrow for TCP, or for IPv6, carries fragments.

Where we differ
===============

- From Docker: the client's address arrives; the balancing is done where the client is, with nft
  instead of IPVS; there is no gossip of endpoints; a task that binds port 53 keeps it.
- From flannel and kube-proxy: nothing is learned from misses, and tables are compared with the
  kernel rather than assumed.
- From our design's first draft: netlink and DNS messages are our own few hundred lines. pyroute2
  costs 12 MB and ten times the time (rtnetlink.py), so only short processes use it (tunnel.py,
  crosscheck.py); dnslib can be brought down by one packet (dns.py).

What is left out
================

IPv6 clients for IPv4 servers: a program answers (Topology.redirects). One bandwidth for all
interfaces of a sandbox together (each has its own token bucket, shaping.py: the sum would take an
ifb). Forwarding is switched on, as by Docker, the IPv6 one where a network needs it, and given back
by remove_all() unless another program needs it; a host that did not forward before
does not become a router (forwarding.py). Where a Docker has shut the FORWARD chain, our interfaces
pass by its chain for others (dockeruser.py); any other firewall that drops by default must be told
to let them pass.

Use
===

    reconciler = Reconciler(run_dir=Path("/run/swarmlet"))
    resolver = Resolver(run_dir=Path("/run/swarmlet"))
    await nursery.start(reconciler.run)
    await nursery.start(resolver.run)
    await reconciler.converge(topology)        # the task's namespace: run_dir/netns/<sandbox id>
    resolver.update(views(topology))
    await resolver.wait_serving([sandbox_id])  # now the task may start

Tasks with IPv6 have it beside IPv4, on the same interfaces: virtual IPs (in a second table), the
way out under the host's address, and answers for neighbours are the same.

A network with VNI 0 stays on this host: the same bridge, without a VXLAN device. Its members may
have an IPv6 address, too, and they and the host reach each other: by the network's *link*, or
without one by the gateway's. Then a veth joins the two bridges for members that set their own
routes, so that they find the network's gateway on the network's own interface, too.

When a host leaves: stop run(), then `await reconciler.remove_all()`.
"""

from overlay.names import NameView, views
from overlay.reconciler import NotConverged, Reconciler, Statistics
from overlay.resolver import Resolver, ResolverStatistics

__all__ = [
    "NameView",
    "NotConverged",
    "Reconciler",
    "Resolver",
    "ResolverStatistics",
    "Statistics",
    "views",
]
