"""Whether the swarm is well: one list of conditions, for every program that shows or sends them.

    site.py         the input and the output: what is known of the site, and a condition  (pure)
    conditions.py   assess(site), the one function that decides, and most of its rules    (pure)
    workloads.py    its rules for services and jobs, and the state that `ls` shows        (pure)
    stacks.py       its rules for the deployments of stacks                               (pure)
    volumes.py      its rules for replicated volumes                                      (pure)
    ingress.py      its rules for routes and the swarm's CA for web sites                 (pure)
    metrics.py      the conditions and other figures in Prometheus' format                (pure)
    routes.py       collects what is known, and serves the result
    alerts.py       the API of alerts, which daemon/alerting.py sends
    messages.py     what a message says                                                   (pure)
    delivery.py     starts the process that sends one (addons/alerts)

What always holds
    - A condition keeps its id for as long as it lasts, also when its severity, its text or the
      leader changes.
    - The states of nodes, services and volumes come from the code that `ls` uses, so both agree.
    - Only the incidents of alerts are written, and a node answers also when it reaches no leader.
"""
