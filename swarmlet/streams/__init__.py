"""Streams of bytes, whoever is at their ends: to take connections, to encrypt, to join two.

The problem. A daemon that is in no swarm serves its API, hands on what containers say, and needs
nothing of certificates, gossip or Raft for it. So what the port between nodes (transport/) and the
doors for clients (api/, ingress/) have in common is here, and loads none of that.

The life of a connection
    tcp.py  takes it from the kernel, and survives that there are no file descriptors left
    tls.py        encrypts it, made for many small messages
    splice.py   carries bytes between it and another one until both have ended
    writer.py     writes to it for several tasks, any of which may be cancelled
    tcp.py    notices that the other end has closed it, while all is quiet
    tcp.py    asks the kernel how far the other end is
    addresses.py  writes where it goes as text

What always holds
    Nothing here knows who is at the other end, or why.
"""
