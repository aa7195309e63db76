"""The link between the hub of a fleet and its sites. daemon/fleet.py starts the process.

    __main__.py     starts one of the programs, or asks the hub once for `join` and `leave`
    hub.py          on the hub's leader: accepts sites, and keeps their reports in memory
    listening.py    the hub's port; its other managers pass connections on to the leader
    site.py         on a site's leader: dials the hub, reports, and serves the hub's tunnels
    orders.py       on the hub: sends each site its orders and blobs, and keeps rollouts going
    incidents.py    on the hub: tells the daemon when a problem of a site begins or ends
    stacks.py       on a site: stores the orders as followed stacks, and tells how far they are
    upgrade.py      on a site: the same for an order to upgrade swarmlet
    escrow.py       on a site: has the hub keep the recovery key of its managers, and what opens
                    its backups
    images.py       on a restored site: fetches the images that its stacks had from the hub
    machines.py     on the hub: blank machines that wait, or carry an approval out
    machine.py      on such a machine: dials the hub, shows its code, and reports its progress
    machinework.py  there: switches its version, and joins, creates or restores a site
    hardware.py     what it tells the hub of itself
    project.py      the files of a Compose project, and the share of them that one site gets
    greeting.py     TLS, and the one request and answer with which a connection begins
    multiplexer.py  many byte streams over that connection, as HTTP/2 streams

What always holds
    - Only a site dials. After the greeting the hub is the HTTP/2 client, so it opens all streams.
    - The hub's process stores nothing. A new leader of the hub learns all again from the sites.
    - A site is told nothing of another. What it sends is bounded in size and rate.
    - A machine gets nothing but its code until an admin has approved its key.
    - A site's daemon decides what the hub's users may do there.
"""
