"""The users of a swarm: how they sign in, and what becomes of their requests.

A manager serves the API on a second socket, users.sock, to which the dashboard relays the requests
from the network. The gate in front of the router finds out who is calling. From there on the
caller travels with the request, and api/http/rights.py decides what its role may ask.

    gate.py         checks a request's token, redacts the answer, and ends revoked streams
    credentials.py  the tokens of sessions, API tokens and invitations              (pure)
    passwords.py    Argon2id, in a thread and one hash at a time
    throttle.py     limits wrong passwords for each address and each name           (pure)
    routes.py       /swarmlet/users and /swarmlet/invitations; manager/users.py has the rules
    sitelimit.py    what a hub's user may call who is limited to some sites         (pure)
    operators.py    what an operator's update may change of a service or a node     (pure)

What always holds
    - Signing in writes nothing and needs no leader. A session is signed with a key in the user's
      record, so every manager can check it against its own copy of the state.
    - The state has only hashes of passwords, API tokens and invitations.
    - A token never goes further than the manager that was given it.
    - None of this is loaded before its first use.
"""
