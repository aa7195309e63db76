"""The node's process: composition of everything else, start and stop in order.

The problem. Gossip, Raft, an agent, an API and containers by hand live in one process and need each
other in turns; any of them may have to end while the others go on, and a role changes without a
restart.

The life of a daemon
    1. `swarmlet daemon` checks its options and becomes this program (run, __main__.py).
    2. main.py makes the directories and the log, and says to systemd when all is up.
    3. daemon.py opens what every host has: images, the runtime, the API's socket.
    4. If the host is in a cluster, or comes into one (joining.py), a Node begins: the transport and
       gossip (gossip.py) outside, the agent in them, and on a manager Raft and the store
       (manager.py). While that leads, the loops of swarmlet.manager run inside of it.
       components.py lists the further loops and helper processes of each of these.
    5. A change of role, `leave` and `recover` end the Node, or the manager in it, and begin
       another.
    6. When the daemon ends, containers run on; unless the host shuts down (hostshutdown.py).

The map
    the process     main config preflight memory sdnotify loader latemodules stackdump dns
                    gatewaysubnet
    every host      daemon events imagegc imagesharing registry passwords localcalls swarmnetworks
                    metricsserver listenretry
    membership      membership joining founding enrolment admission removal clonednode
    a node          node components listeners gossip gossipstate peercalls roots quorum
                    clusterevents floatingips proxies proxyfeed proxytable dashboard
    a manager       manager raftlog rafttransport logkeys imagepinning autoscaling backuptimer
                    gitops
                    certifier alerting incidents fleet upgrader
    disasters       backup recovery splitbrain unlocking

What always holds
    - Nesting is dependency: what is inside is ended first, and never outlives what it needs.
    - What fails in here for a reason of the world (a disk, a lost log) ends its own part, which
      says so (manager.py), and no container.
    - Composition only: what can be decided is decided elsewhere, or in a pure module beside.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import NoReturn


def run(**options: str | int | Sequence[str]) -> NoReturn:
    """Become the daemon with the options of `swarmlet daemon`: `python -m swarmlet.daemon`.

    The process stays and its program is another, because what the command line has loaded would
    stay in memory for as long as the daemon lives: 1.7 MB. -P: the daemon may be started
    in a directory with modules that are not ours.
    """
    texts = {k: v if isinstance(v, str | int) else ",".join(v) for k, v in options.items()}
    words = [f"--{name.replace('_', '-')}={text}" for name, text in texts.items()]
    sys.stdout.flush()
    sys.stderr.flush()
    # Names of files in images and in the API are UTF-8, whatever the host's locale is.
    os.putenv("PYTHONUTF8", "1")
    os.execv(sys.executable, [sys.executable, "-Pm", "swarmlet.daemon", *words])
