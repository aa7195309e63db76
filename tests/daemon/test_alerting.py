"""What a manager remembers of the loss of its leader when its daemon ends."""

import random
from types import SimpleNamespace

import trio
import trio.testing

from swarmlet.api.monitoring.site import Condition, Severity
from swarmlet.daemon import alerting
from swarmlet.model import Alert


async def test_an_outage_is_stored_before_its_message_is_sent(monkeypatch, nursery):
    """Else a receiver that has the message would never hear of the outage's end."""
    alert, notes = Alert(id="ops", url="http://127.0.0.1/", after=0.0), {}
    state = SimpleNamespace(
        rows=lambda _: {"ops": alert}, nodes={}, cluster=SimpleNamespace(id="c")
    )
    manager = SimpleNamespace(store=SimpleNamespace(state=state))
    journal = SimpleNamespace(note=lambda name: notes.get(name, b""), set_note=notes.__setitem__)

    def start():
        shell = alerting.Alerting(
            manager, "n", name="h1", journal=journal, respond=None, dial=None, rng=random.Random(1)
        )
        shell._track(None)
        return shell, shell._outages["ops"]

    async def never_answered(url, document):
        await trio.sleep_forever()

    monkeypatch.setattr(alerting, "deliver", never_answered)
    shell, outage = start()
    lost = Condition("no-leader", "", Severity.CRITICAL, "no manager leads", "", "")
    outage.tracker.observe(alert, [lost], 0.0, 1000.0)
    nursery.start_soon(shell._report_outage, alert, outage, "critical")
    await trio.testing.wait_all_tasks_blocked()
    _, after_restart = start()
    assert [one.condition for one in after_restart.tracker.state.incidents] == ["no-leader"]
