"""Docker's JSON to our records and back. Pure: a body in, a record out, and the other way.

What for
    Docker's words and ours differ here only. A handler reads a body into a record of the model (or
    of the engine, for what is run by hand), acts, and writes the record that it got as JSON.

One file for each thing that has a form in Docker's API
    service.py      a service's spec, whose containers are containerspec.py
    specspelling.py      the same in the words of the client that wrote it
    swarm.py node.py network.py swarm.py task.py     the rest of what managers agree on
    create.py       the body of `docker run`, with limits.py, mounts.py and containerspec.py
    containers.py   every container of this node, as `docker ps` and `docker inspect` show it
    stats.py        what a container uses
    localnetwork.py  networks of this host

What always holds
    - Fields are read by name with swarmlet/fields: in our own documents what was not taken is
      refused, with the path to it.
    - What is written can be read again, and gives the same record (test_convert.py).
"""
