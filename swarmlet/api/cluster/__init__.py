"""Calls on what managers agree on: the swarm, its nodes, services, tasks, secrets and configs.

The map (routes.py collects the routes)
    membership.py       init, join, leave, unlock: loaded first, and on many workers alone
    swarm.py            settings and join tokens; gossip.py shows what gossip knows
    nodes.py networks.py services.py tasks.py   as their names say
    resources.py        Docker's five calls for any named kind; secrets.py has secrets and configs
    watch.py            waits until objects of some kinds change
    history.py          what users have changed; differences.py describes a change for it
    taskhistory.py      the rows of `service ps`: earlier containers, and the next start
    logs.py             a service's logs: nodelogs.py fetches them, logmerge.py merges them by time
    volumes.py          the volumes of services, and the nodes that have them
    replicatedvolumes.py    volumes with copies: their health, and what users ask of them
    nodevolumes.py      lists and reaches the volumes of other nodes; volumelist.py makes the rows
    directories.py      the same for the directories of bind mounts
    stacks.py           the revisions of stacks, and followed stacks; prefetch.py fetches for them
    dryrun.py mountchecks.py    what a change would be refused for
    datachecks.py volumechanges.py  whether services keep their data through a change
    imagetags.py attachments.py containerlookup.py  what nodes ask of the leader
    upgrade.py          the rolling upgrade of swarmlet itself; upgradesurvey.py asks the nodes
    backupschedule.py   scheduled backups; backuprequests.py reads their repository
    recovery.py         backup, restore, and recovery from a lost quorum

What always holds
    - A handler looks in the view of the state (lookup.py finds what a user names) or asks Control
      for a change: it decides nothing about the cluster.
    - What a worker is shown has no values of environment variables (redaction.py) and nothing that
      tasks wrote: their logs are for managers.
"""
