"""`swarmlet adopt`: takes over what a Docker on this host runs. A client of both daemons' APIs.

    inventory.py    what Docker has, and what swarmlet has already
    projects.py     which containers and services have to move together                   (pure)
    plan.py         what a project becomes, what is lost, and what prevents the move      (pure)
    containers.py   a part of plan.py: containers and their networks                      (pure)
    services.py     a part of plan.py: the tasks of this node of a Docker swarm           (pure)
    takeover.py     carries out a plan
    health.py       waits until the new containers and tasks are as well as Docker's were
    journal.py      how to undo each step, and the undoing

What always holds
    - Nothing of Docker's is deleted. Its containers are stopped, their restart policies are
      switched off, and its node is drained. All three can be undone.
    - How to undo a step is on the disk before the step is taken, so a run that was killed can be
      undone as well.
    - A project never runs under both daemons at once, since both would write to its bind mounts.
    - A volume that swarmlet's containers may have written to is never removed, only renamed.
"""
