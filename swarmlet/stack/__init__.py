"""Stacks: turns Compose files and Kubernetes manifests into a swarm's objects, and deploys them.

From a file to running services
    1. yamlfile.py parses it into a tree in which each value knows its line (document.py).
    2. compose/ or kubernetes/ translates the tree to a Stack: networks, secrets, configs and
       services as the API takes them, with Docker's labels (labels.py, origins.py, sidecars.py).
    3. survey.py reads the swarm's objects and the volumes of its nodes (volumes.py), and plan.py
       finds the changes.
    4. submitting.py hands it to the leader (submission.py), and follows the progress.
    5. The leader's process runs deployer.py. apply.py has all changes checked (checks.py) and makes
       them, waiting.py waits until convergence.py is content, and revisions.py records the end.

renames.py finds services that have only changed their names.

prefetch.py brings a stack's images to the nodes beforehand, and serialization.py writes a
translated stack as JSON. bundle.py carries a revision to an offline site, and grants.py says what
a stack from a repository may use.

compose/export.py and kubernetes/export.py go the other way, with a note for the settings that the
format cannot express (exportnote.py).

What always holds
    - Nothing here prints or reads a file by itself: the caller passes functions for both. Steps
      1 and 2 do not call the API.
    - Nothing is dropped silently. What cannot be kept is reported with its file, line and path, and
      with what to write in its place. All such findings come at once.
    - For a file that `docker stack deploy` takes, the services are the same as Docker's.
"""
