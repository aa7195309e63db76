"""Ingress: one port for many services, by the host and the path that a request names.

The published ports of the mesh know addresses alone. Web pages share port 80, so something has to
read the request. That is a process of its own, which each chosen node runs after `swarmlet ingress
enable` (daemon/proxies.py), or which `swarmlet ingress serve` runs in the foreground.

    proxy.py          decides about each request, and hands it to a task with addons/proxy
    table.py          which route a request takes, and which tasks serve it
    readings.py       the ways in which servers read a path; a request passes the guards of all
    relays.py         applies a route's limits and response fields to a request under way
    guards.py         reads a route's logins, and counts requests for its rate limit (pure)
    logins.py         checks passwords against bcrypt hashes, in a thread
    forwardauth.py    asks another service whether a request may pass
    sni.py            shows each client the certificate of the host that it names

A route is a label of its service (model/routes.py), and so it comes and goes with it. Routes, tasks
and secrets all arrive in one table from the node's daemon, at Ingress.take(). No port of the
services is published: the ingress connects to their tasks on the ingress network.

The process gives up root before it accepts a client. That table is all that its user can get from
the daemon, at ingress/routes.sock in the run directory.
"""
