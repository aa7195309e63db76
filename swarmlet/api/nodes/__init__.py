"""Each node, through any manager: its API, its logs, a shell on its host, and a report of all.

    relay.py     finds the node and hands a call to it; serves the connection of `--node`
    host.py      the daemon's and the kernel's log, and the doctor's findings
    shell.py     a root shell, and its entry in the history
    report.py    one archive for a bug report
    routes.py    the table of these calls

What always holds
    - Nothing here needs a leader: a manager finds nodes in its own copy of the state.
    - The node that answers applies the role of the user who has asked the manager.
"""
