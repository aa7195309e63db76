"""Functions: services that are called over HTTP, have as many tasks as their calls need, or none.

The problem. A function is used now and then, and should cost nothing in between; whoever calls it
must not notice. People have OpenFaaS's tools for it, and its images.

The life of a call
    1. gateway.py gets `POST /function/resize`. It is a program of its own (`swarmlet function
       enable` or `serve`), and a client of the daemon: that is as small without functions.
    2. invoker.py knows the function's tasks, or asks the leader. If there is none it has one made,
       and waits until it listens.
    3. invocation.py relays the call to the task's address on the ingress network, with the same
       proxy as the ingress has (addons/proxy). No port is published.
    4. scaling.py (pure) says from the calls at the same time how many tasks there should be.

The life of an asynchronous call
    queue.py has the managers keep it before the caller hears 202. Any gateway takes it, makes it,
    tries again as spec.py (pure) says, and has callbacks.py send the answer.

What always holds
    - /system needs a password, and knows only the secrets that are meant for functions.
    - No callback goes to the gateway's own host unless the operator allows it (callbacks.py).
    - A function is a service with a label (spec.py, pure); what is to be remembered is in its
      labels and in the swarm's configs. A lost gateway costs the calls on their way, nothing else.
    - Several gateways serve the same functions. One on a worker calls and scales them, but has
      neither /system nor the queue, since a worker may change nothing else in the swarm.
    - A function that never answers, ends or sends without end costs its callers their time limit,
      and leaves room for the calls of other functions.
"""
