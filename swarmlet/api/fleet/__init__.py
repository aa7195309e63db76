"""A fleet: one swarm is the hub, and other swarms, its sites, keep a link to it (addons/fleet).

    routes.py         founding, joining and leaving a fleet; the labels and variables of sites
    sites.py          the list of sites, and their incidents; manager/incidents.py has the rules
    tokens.py         join tokens; admits and removes sites
    machines.py       enrollment files and blank machines; manager/approvals.py has the rules
    machineorders.py  what an approved machine is to do next
    recoverykeys.py   the keys that open the sealed managers of sites
    dns.py            the DNS-01 challenges of sites, and the domains that each is granted
    tunnels.py        the API of a site, through the hub
    deployments.py    the stacks that the hub gives to its sites; manager/rollouts.py has the rules
    upgrades.py       the releases of swarmlet that it gives to them in the same way
    siteupgrade.py    a site's side of that; manager/siteupgrades.py has the rules
    progress.py       how far each site is with a rollout                                (pure)
    images.py         images on their way from the hub to a site
    records.py        finds the fleet's record for a call
    processclient.py  asks the fleet's process on this node
    conditions.py     what `swarmlet status` says about the fleet                        (pure)

What always holds
    - Raft never spans sites, and a site needs its hub for nothing.
    - The hub stores a site's name, labels, certificate and incidents. Reports stay in memory.
"""
