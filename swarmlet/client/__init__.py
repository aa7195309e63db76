"""Clients of the daemon's API, for the command line, for stacks and for the add-ons.

sync.py         the blocking client and the errors of both; it loads in a few milliseconds
plainhttp.py    the little HTTP/1.1 that sync.py needs, since http.client is slow to import
asyncclient.py  the client for Trio programs
interim.py      a detail of the command line's client for the function gateway
"""
