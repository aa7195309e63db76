"""Docker's JSON to our records and back. Pure: a body in, a record out, and the other way.

What for
    Docker's words and ours differ here only. A handler reads a body into a record of the model (or
    of the engine, for what is run by hand), acts, and writes the record that it got as JSON.

One file for each thing that has a form in Docker's API
    service.py      a service's spec, with containerspec.py and sidecars.py
    swarm.py node.py network.py task.py     the rest of what managers agree on
    quorum.py       whether the swarm would survive the loss of a manager
    create.py       the body of `docker run`, with limits.py, mounts.py, devices.py and vms.py
    options.py      the options that services and `run` share
    containers.py   every container of this node, as `docker ps` and `docker inspect` show it
    images.py build.py commit.py disk.py stats.py localnetwork.py plugins.py    the rest of a host
    specspelling.py hostconfigspelling.py   how a client spelled what it sent, to show it again

What always holds
    - Fields are read by name with swarmlet/fields: in our own documents what was not taken is
      refused, with the path to it.
    - What is written can be read again, and gives the same record (test_convert.py).
"""
