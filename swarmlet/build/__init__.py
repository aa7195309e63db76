"""Building images from Dockerfiles.

The problem. People who run containers on a box want to make their images there as well, with the
Dockerfile that they have, and not wait for what did not change.

The life of a build
    1. builder.py gets the context, a tar, and gives it on to the build's own process as it comes.
       Work on files is that process's: worker.py has it, process.py is it, and fileops.py has what
       it does, with copying.py for COPY and ADD and downloads.py for what is elsewhere.
    2. parser.py takes the Dockerfile apart: directives, instructions, flags, heredocs, each with
       its place. plan.py finds the stages, and of those the ones that the target needs.
    3. evaluation.py goes through a stage once it is known what it begins with, and says what each
       instruction comes to: which command with which variables, which files to which place.
       instructions.py has their forms, and images/changes.py those that only alter the
       configuration. Every mistake is found here, before the first step runs.
    4. solver.py does the steps, stages side by side. It looks in the store (images/builds.py) for
       one that was done with the same key before. run.py has commands run by the engine in
       containers like all others; mounts.py has what they see beside their stage, and
       sshagent.py their way to an SSH agent.
    5. subrequests.py answers what is only asked of a Dockerfile, and outputs.py gives out the files
       of an image.
    6. progress.py has what happens. Docker's clients get it in the form of progress.py, or by
       BuildKit's protocol from kit/.
    7. usage.py says what goes of all that builds have left.

What always holds
    - A step's key is made of all that it depends on, and of nothing else: no time of a file.
    - A layer is in the store whole and durable before a later step builds on it.
    - Secrets are in memory, in the container's own file system, and in no key.
    - Nothing of a build outlives it but finished steps, the folders of its caches, and for two
      minutes its idle process; what a crash leaves is removed by the next one. The client's end is
      the build's.
    - Dockerfiles and contexts are a stranger's: sizes have bounds, paths lead nowhere outside of
      their roots, and each error names line and column.

Where we differ from BuildKit
    - One graph a Dockerfile, solved by the stages' order: a stage's steps do not run side by side.
    - A command that changes nothing makes no layer.
    - Steps' layers are compressed when they are done, since the store shares them with other nodes.
"""
