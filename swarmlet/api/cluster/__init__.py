"""Calls on what managers agree on: the swarm, its nodes, services, tasks, secrets and configs.

One file a resource
    membership.py  init, join, leave, unlock: loaded first, and on many workers alone
    swarm.py      settings and tokens; gossip.py what gossip knows
    nodes.py services.py tasks.py       as their names say; secrets.py secrets and configs
    taskhistory.py    what is shown of tasks: each end, the next start, a node that is away
    logs.py       what a service's tasks wrote: asked of every node that had one, merged by time
                  (nodelogs.py asks, logmerge.py merges)
    volumes.py    which volumes services count on, for a node that prunes its own
    recovery.py   a manager's copy of the state, and the way out when most managers are lost

What always holds
    - A handler looks in the view of the state (lookup.py finds what a user names) or asks Control
      for a change: it decides nothing about the cluster.
    - What a worker is shown has no values of environment variables (redaction.py) and nothing that
      tasks wrote: their logs are for managers.
"""
