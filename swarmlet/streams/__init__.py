"""Streams of bytes, whoever is at their ends: to take connections, to encrypt, to join two.

The port between nodes (transport/), the API and the add-ons all use this. It loads nothing of
certificates, gossip or Raft, which a daemon outside of a swarm does not need.

    tcp.py        accepts connections, notices hangups and dead peers, and reads TCP_INFO
    tls.py        TLS that is fast for many small messages
    splice.py     copies bytes between two streams until both have ended
    writer.py     writes to one stream for several tasks, any of which may be cancelled
    addresses.py  addresses as text

What always holds
    Nothing here knows who is at the other end, or why.
"""
