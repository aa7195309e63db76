"""A site under chaos: what `status` and the commands say is compared with what a client sees.

    shop.py        the stack that the site runs, in good and bad versions
    site.py        the hub, the site and a spare host in a lab, and the commands that people type
    observers.py   the client, the receiver of alerts, and the polling of `status`
    steps.py       what people do, what happens to them, and how a seed mixes the two
    timeline.py    the record of a run                                                    (pure)
    checks.py      the five checks of that record                                         (pure)

`scripts/chaos site` runs it.
"""
