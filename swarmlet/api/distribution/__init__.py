"""The registry that each node is: the OCI distribution protocol 1.1 at 127.0.0.1.

`docker push localhost:5000/shop:2` on one node, and every node of the swarm can run that.

    server.py         checks the password, and answers the protocol's requests
    ranges.py         the headers Range and Content-Range
    referrers.py      the lists of signatures and other manifests that refer to an image
    mirror.py         a pull-through cache of outside registries
    repositories.py   what it asks of the daemon: what tags mean, and who has the blobs

What is pushed stays on the node that it was pushed to, in its image store (images/hosted.py);
what its tag means is in the cluster's state. Another node fetches a copy (manager/imagecopies.py).
A node that has not got a blob reads it from one that has, and passes it on while it comes.

Where we differ from Docker's registry
    - One store for all repositories: a blob that is there is there for each of them.
    - Blobs cannot be deleted: they go when no manifest needs them any more.
    - A deleted manifest is gone at once from the node that was asked. Another node that has a copy
      serves it by its digest until it collects it.
    - One user, whose password those can read who may use the daemon's socket.
"""
