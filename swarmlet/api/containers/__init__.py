"""The API's calls on containers, whoever owns them and on whichever node they run.

Finding the container
    lookup.py     by id or name on this node; remote.py hands a call to the node that has the task

The calls
    lifecycle.py  create, start, stop, update, remove. recreate.py, projects.py and logservers.py
                  help with the needs of particular clients.
    queries.py    list, inspect and logs, with logoptions.py and logagents.py
    logbundle.py  the logs of many tasks on one stream, for a manager
    usage.py      top and stats
    files.py      cp, diff, export and commit
    attach.py     the streams of a container's process, and execs.py those of a further one. Both
                  are carried over an upgraded connection by streams.py.
    portforward.py  a connection to a container's port

A handler reads the request, passes the container to the engine and writes the answer. The engine
refuses what only a task's service may change, and names the command that does it.
"""
