"""Builds the packages for `scripts/package`. It runs on Python 3.11, which Debian 12 has.

interpreter.py makes the part that seldom changes: Python and the libraries. __main__.py adds
swarmlet to it and packs the tree, and manpage.py writes the man page.
"""
