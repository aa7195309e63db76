"""Moves a plain volume to another node, and converts a volume between plain and replicated.

    moves.py        a move; manager/volumemoves.py has the leader's part
    conversions.py  a conversion; manager/volumeconversions.py has the leader's part
    copying.py      what both do with the volumes of a node
    __main__.py     the process that the leader starts for an operation (daemon/volumeoperations.py)

What always holds
    - The process may be killed at any moment. `run` goes on from what it finds, and `undo` puts the
      replicas back on the data that they had, or completes what is too late to undo.
    - The old data is removed last, and only while it has the fingerprint that was copied.
    - The files pass through the leader, because a worker may not call another node's API.
"""
