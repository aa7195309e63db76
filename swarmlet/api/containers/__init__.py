"""Calls on containers: those run by hand on this node, and those of tasks, wherever they run.

Whose container is it
    lookup.py      this node's containers in one view: tasks' and those run by hand
    remote.py     a task's container on another node: a manager hands the call to that node

What can be asked
    queries.py    list, inspect, logs (their query: logoptions.py); usage.py top, stats
    logagents.py  a chunk and a time for each line of a log, as other programs expect them
    logbundle.py  the logs of many tasks on one stream, for the leader
    lifecycle.py  create, start, stop, change, remove; projects.py holds Compose's starts until
                  it listens
    files.py      cp, diff, export, commit
    attach.py     the streams of a container's own process; execs.py of a further one: both are
                  carried over an upgraded connection by streams.py

What always holds
    - Containers run by hand obey to the word. What becomes of a task's container is its service's
      policy: calls that would cross it are refused with the command that does it.
"""
