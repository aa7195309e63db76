"""Ingress: one port for many services, by the host and the path that a request names.

The published ports of the mesh know addresses alone. Web pages share port 80, so something has to
read the request: `swarmlet ingress serve`, a program beside the daemon and a client of it.

    routes.py         what a service's label says, and which route a request takes (pure)
    certificates.py   for which hosts a secret is a certificate (pure)
    sni.py            shows each client the certificate of the host that it names
    table.py          the routes and the tasks, as the leader told them last
    proxy.py          hands each request to a task of the service, through the daemon

A route is a label of its service, and so it comes and goes with it. Several ingresses, one on each
manager for instance, know the same routes. No port of the services is published.
"""
