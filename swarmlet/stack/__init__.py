"""Files that people have, as what the API takes: Compose files and manifests of Kubernetes.

The life of one file
    1. yamlfile.py makes a tree of it, in which each value knows its line (document.py).
    2. interpolation.py puts in the values of variables, schema.py holds it against the Compose
       Specification's own schema, and normalize.py writes short forms as long ones.
    3. loader.py does that for each file that is named, included or extended, and loader.py
       makes one of them.
    4. translate.py writes networks, secrets, configs and services from it (services.py,
       container.py), in the words of Docker's API and with Docker's labels (labels.py).
       services.py warns a service that takes its name for its own address.
    5. cli/stack.py compares that with what the swarm has, has the leader check it, and sends the
       difference.

Manifests share yamlfile.py and document.py: manifests.py sorts the objects (objects.py) and writes
services, whose tasks pods.py makes (pods.py, probes.py), and whose names and ports
services.py adds. partial.py keeps what manifests that are not applied this time gave them
(origins.py), and volumes.py finds their volumes. objects.py and manifests.py say what a pod does
not get.

The way back: export.py writes a Compose file of what runs, and export.py manifests
(export.py, export.py), with an annotation for what they cannot say (exportnote.py).

What always holds
    - Pure: files are read by a function that the caller gives. The daemon imports none of this.
    - Nothing is dropped in silence. What cannot be kept is a finding with file, line, path and what
      to write in its place (services.py); all findings come at once.
    - For a file that `docker stack deploy` takes, the services are the same as Docker's.
"""
