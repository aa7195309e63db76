"""Clients of the daemon's API, for the command line, for stacks and for the add-ons.

sync.py         the blocking client and the errors of both; it loads in a few milliseconds
plainhttp.py    the little HTTP/1.1 that sync.py needs, since http.client is slow to import
updates.py      repeats an update that another client has overtaken
remote.py       the transports to other machines' daemons: ssh.py and https.py
contexts.py     the names that a user has given to such daemons, with their tokens
asyncclient.py  the client for Trio programs
interim.py      a detail of the command line's client for the function gateway
"""
