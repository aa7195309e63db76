"""Routes a request of the API to its handler, on this node or another. swarmlet/http parses it.

    router.py       finds the route, and turns every error into a response
    rights.py       decides: answer here, forward to the leader, or refuse (pure, one table)
    callers.py      the caller of a request, also when another node has forwarded it (pure)
    forwarding.py   forwards a request as it is, also streams and upgrades
    peerpool.py     keeps the connections for that, and detects dead ones
    idempotency.py  applies a change once, though its request is sent to one leader after another
    call.py         what a handler gets: the request, the node, and the values in its path
    filters.py      the `filters=` of a list

A request from another node is answered or refused, never forwarded, so nothing goes in circles.
"""
