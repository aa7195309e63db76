"""Health checks and probes, the same for every container.

config.py    the check that applies, from the user's options and the image
checker.py   runs it at intervals, and saves the result for the next daemon
urls.py      checks that are a URL, made from within the container's network namespace
probes.py    the startup and readiness probes of tasks
"""
