"""The dashboard: a web interface, and the API for users on the network, at one HTTPS port.

It runs on each manager as a user without rights (daemon/dashboard.py starts it). It can reach only
the daemon's users.sock, where every request needs a token, so the daemon decides all rights.

    __main__.py   reads the certificate, listens, and gives up root (addons/privileges.py)
    server.py     decides what a request is for, and refuses those of other origins
    pages.py      the built front end in static/, below /ui/; its sources are in web/
    sessions.py   keeps a browser's token in a cookie and a key                          (pure)
    relay.py      passes all other requests to the daemon, with their streams and upgrades
    stacks.py     plans or deploys an uploaded Compose file, by running deploy.py as a process
    forwarder.py  on a worker that holds a floating IP, passes connections on to a manager

What always holds
    - Everything of the dashboard's own is below /ui/. All other paths are the API's.
    - Nothing is stored here, so any manager can serve the next request of a session.
    - A page loads nothing from other hosts, and cannot make markup of text.
"""
