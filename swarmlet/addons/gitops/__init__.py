"""Deploys stacks, rolls them back, and keeps them as their sources say.

The leader starts this process while a stack is deployed or followed (daemon/gitops.py).

    deployments.py one deployment or rollback, which stack/deployer.py carries out
    source.py      the interface of a source: which revision is wanted, its stack, its images
    decisions.py   pure: what to do next, from the stack's status and what the source wants
    reconciler.py  one round for one stack: asks, decides, submits, and reports to the leader
    gitsource.py   a git repository as a source; git.py runs git
    fleetsource.py the hub of a fleet as a source
    __main__.py    a thread for each followed stack and each deployment

To add a kind of source
    1. Write a class with the method of source.Source, and choose it in __main__.py. It is
       constructed from a source.Access: the settings and credentials of the followed stack.
    2. Add the function that checks its settings to SOURCES in model/stacks.py.
    3. PUT /swarmlet/stacks/NAME/follow with `Source`, `Settings` and `Credentials`. Do that only
       when they change, because it makes the stack try the revisions that have failed again.
    GET /swarmlet/stacks[/NAME] then tells the outcome: `Follow` has `Applied`, `Rejected`, `Error`,
    `Waiting` and `Drift`, and the last of `Revisions` says whether a deployment is unfinished.
    stack/serialization.py carries a translated stack from one machine to another.

What always holds
    - All that must survive is in the swarm's state (manager/stacks.py), so the next leader's
      process continues where this one was killed.
    - A stack from a repository uses only what it has created or was granted (stack/grants.py).
    - Nothing is deployed before its images are on the nodes. A fault until then changes nothing,
      and is tried again.
    - A deployment that fails is rolled back, and its ID is not tried again.
    - While nothing changes, nothing is written to the Raft log or to a disk.
"""
