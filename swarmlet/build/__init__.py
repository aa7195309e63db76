"""Building images from Dockerfiles.

The problem. People who run containers on a box want to make their images there as well, with the
Dockerfile that they have, and not wait for what did not change.

The life of a build
    1. builder.py receives the context, a tar, and passes it on to a worker process that does all
       work on files. worker.py calls it, process.py is its main loop, and fileops.py has its
       operations, with copying.py for COPY and ADD and downloads.py for URLs and Git.
    2. parser.py parses the Dockerfile. plan.py finds the stages that the target needs.
    3. evaluation.py turns a stage's instructions (instructions.py, images/changes.py) into steps,
       once bases.py has found its base image. Every mistake is found before the first step runs.
    4. solver.py runs the steps, stages in parallel, unless the store (images/builds.py) or an
       imported cache (remotecache.py) has one with the same key (cachekeys.py). run.py runs
       commands in containers of the engine, with the mounts of mounts.py.
    5. progress.py has the events that clients get, in Docker's classic stream or through buildkit/.
       outputs.py exports an image's files.

lint.py and subrequests.py answer questions about a Dockerfile. usage.py serves `df` and `prune`.

What always holds
    - A step's key is made of all that it depends on, and of nothing else: no time of a file.
    - A layer is in the store whole and durable before a later step builds on it.
    - Secrets are in memory, in the container's own file system, and in no key.
    - Nothing of a build outlives it but finished steps, the directories of its caches, and for two
      minutes its idle process; what a crash leaves is removed by the next one. The client's end is
      the build's.
    - Dockerfiles and contexts are untrusted: sizes have bounds, paths lead nowhere outside of
      their roots, and each error names line and column.

Where we differ from BuildKit
    - One graph a Dockerfile, solved by the stages' order: a stage's steps do not run side by side.
    - A command that changes nothing makes no layer.
    - Steps' layers are compressed when they are done, since the store shares them with other nodes.
"""
