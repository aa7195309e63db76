"""What the nodes of a swarm share: the replicated state, and the messages that they exchange.

state.py      the tables that the managers agree on, and the guarded changes to them
store.py      that state behind Raft: readers look at it, writers propose changes
session.py    what an agent and the leader tell each other
wire.py       the encoding of every message between nodes
"""
