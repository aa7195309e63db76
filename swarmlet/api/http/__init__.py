"""A call, from the bytes of its request to the bytes of its answer, whatever it is about.

The way of a call
    listeners.py  lets clients in, over the Unix socket or TCP; connections.py limits them by user
    serving.py       reads a request off a stream, within limits         (h11, Trio)
    serving.py     sends the lines of a followed log, each as a chunk
    router.py     finds its route; the one boundary of errors
    rights.py     decides: answer here, hand to the leader, or refuse (pure, one table)
    forwarding.py      hands it on as it is, streams and upgrades too, over upstream.py
    peerpool.py       keeps the connections for that, and finds out when one is dead
    reverseproxy.py   hands a web client's request to a container; reverseproxy.py keeps such
    connections reverseproxy.py       how many such requests one service may have idempotency.py
    makes a change once, though its request is sent to one leader after another

What a handler is given and gives back
    call.py       the request, the node, and the values of its path; the routes
    exchange.py   the request, and the kinds of answer: JSON, a stream, an upgraded connection
    filters.py    the `filters=` of a list

What always holds
    - A call from another node is answered or refused, never handed on: nothing goes in circles.
    - A client that goes away ends what it asked for; a slow one is bounded in time.
    - Whatever the bytes: an HTTP error or a closed connection.
"""
