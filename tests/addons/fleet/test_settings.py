"""What a site reports of the settings that its hub has ordered."""

import trio

from swarmlet.addons.fleet.settings import GRACE_SECONDS, REFUSED_SECONDS, Settings
from swarmlet.client.sync import Refused
from swarmlet.util.waiting import Notifier

ORDER = {"ID": "1.5.0", "Settings": {}}
APPLIED = {"ID": "1.5.0", "DueAt": 0, "Changed": ["ingress"], "Warnings": []}


class Daemon:
    def __init__(self, *answers):
        self.answers = list(answers)

    async def ask(self, *_, **__):
        if isinstance(answer := self.answers.pop(0), Exception):
            raise answer
        return answer


async def ordered(nursery, *answers):
    settings = Settings(Daemon(*answers), Notifier())
    nursery.start_soon(settings.run)
    settings.take(ORDER)
    assert settings.is_pending
    await trio.sleep(1)
    return settings


def condition(id_):
    return {
        "ID": id_,
        "Kind": id_.partition("/")[0],
        "Severity": "warning",
        "Summary": id_,
        "Cause": "",
    }


async def test_only_a_lasting_fault_of_a_changed_section_is_unhealthy(nursery, autojump_clock):
    settings = await ordered(nursery, APPLIED)
    assert settings.report([condition("backup-failed")])["State"] == "deployed"
    assert settings.report([condition("proxy-down/ingress")])["State"] == "deploying"
    await trio.sleep(GRACE_SECONDS)
    assert settings.report([condition("proxy-down/ingress")])["State"] == "unhealthy"


async def test_refused_settings_hold_new_stacks_back_and_are_tried_again(nursery, autojump_clock):
    settings = await ordered(nursery, Refused(400, "backups: no route"), APPLIED)
    assert (settings.report([])["State"], settings.is_pending) == ("failed", True)
    await trio.sleep(REFUSED_SECONDS)
    assert (settings.report([])["State"], settings.is_pending) == ("deployed", False)
