"""The data path of replicated volumes: one process on each node that holds a copy.

control.py is its whole interface to the daemon.
"""
