"""The rules of SWIM, of Lifeguard and of ours: each has a golden script that fails without it.

A rule is taken out by replacing one piece of text in a copy of swarmlet/swim. Sections are those
of Das et al. 2002 (SWIM) and of Dadgar et al. 2017 (Lifeguard).
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent.parent
SCRIPTS = Path(__file__).parent / "scripts"
PLAY = """
import sys
from pathlib import Path
from tests.golden import run_script
from tests.swim.script import Script
try:
    run_script(Path(sys.argv[1]), Script().execute, rewrite=False)
except AssertionError:
    sys.exit(3)
"""


@dataclass(frozen=True, slots=True)
class Rule:
    says: str
    script: str
    file: str
    text: str
    without: str


RULES = [
    Rule(
        "SWIM 3.1: who does not answer is pinged by others",
        "probe_saved_by_helper",
        "probing",
        "*(Send(helper.address, (request,)) for helper in helpers),",
        "",
    ),
    Rule(
        "SWIM 3.1: an answer belongs to one probe",
        "probe_late_ack_answers_no_other_probe",
        "probing",
        "probe = self._probes.get(sequence)\n        if probe is None or (sender !=",
        "sequence = next(iter(self._probes), sequence)\n"
        "        probe = self._probes.get(sequence)\n        if probe is None or (sender !=",
    ),
    Rule(
        "SWIM 3.1: a helper passes the answer on",
        "helper_passes_the_answer_on",
        "probing",
        "return [Send(relay.asker, tuple(messages))]",
        "return []",
    ),
    Rule(
        "SWIM 4.1: rumours ride on every packet, the one sent least first",
        "piggyback_and_replacement",
        "dissemination",
        "pending.rank += ONE_TRANSMIT",
        "pass",
    ),
    Rule(
        "SWIM 4.1: a rumour is sent so many times and no more",
        "piggyback_and_replacement",
        "dissemination",
        "if pending.transmits >= limit + extra:",
        "if False:",
    ),
    Rule(
        "SWIM 4.2: who fails is suspected first",
        "probe_unanswered_goes_indirect_then_suspects",
        "membership",
        "if failed.claimed is State.DEAD and",
        "if",
    ),
    Rule(
        "SWIM 4.2: a suspicion that nobody refutes is a death",
        "suspicion_times_out",
        "membership",
        "if s.deadline(others) <= self.now]",
        "if s.deadline(others) < 0]",
    ),
    Rule(
        "SWIM 4.2: a suspect refutes with a higher incarnation",
        "refute_what_others_hold_of_us",
        "membership",
        "if not self._outbid(incarnation):\n            return []",
        "return []",
    ),
    Rule(
        "SWIM 4.2: the higher incarnation wins, then the worse state",
        "news_has_one_order",
        "members",
        "return (incarnation, state) > (held.incarnation, held.state)",
        "return (state, incarnation) > (held.state, held.incarnation)",
    ),
    Rule(
        "SWIM 4.3: everybody has a turn in each round",
        "probe_round_robin",
        "probing",
        "record = self._table.get(self._round.pop())",
        "record = self._table.get(self._rng.choice(self._round))",
    ),
    Rule(
        "SWIM 4.3: the order of a round is random",
        "probe_round_robin",
        "probing",
        "self._rng.shuffle(self._round)",
        "pass",
    ),
    Rule(
        "Lifeguard IV.A: a helper that got no answer says so, in time",
        "helper_says_that_it_tried",
        "probing",
        "actions.append(Send(relay.asker, (Nack(relay.asked.sequence, refused),)))",
        "pass",
    ),
    Rule(
        "Lifeguard IV.A: missing Nacks are a doubt about ourselves",
        "health_missing_nacks",
        "probing",
        "self._awareness.add(len(probe.helpers) - len(probe.nacks))",
        "pass",
    ),
    Rule(
        "Lifeguard IV.A: an answered probe is a sign of health",
        "health_recovers",
        "probing",
        "self._awareness.add(-1)",
        "pass",
    ),
    Rule(
        "Lifeguard IV.A: whoever had to refute was slow",
        "refute_what_others_hold_of_us",
        "membership",
        "self._awareness.add(1)",
        "pass",
    ),
    Rule(
        "Lifeguard IV.A: the ill wait longer",
        "health_missing_nacks",
        "lifeguard",
        "return ticks * (self._score + 1)",
        "return ticks",
    ),
    Rule(
        "Lifeguard IV.B: each confirmation shortens a suspicion",
        "confirmations_shorten_a_suspicion",
        "lifeguard",
        "share = math.log(confirmations + 1) / math.log(wanted + 1)",
        "share = 0.0",
    ),
    Rule(
        "Lifeguard IV.B: the first confirmations are told on",
        "confirmations_are_told_on",
        "membership",
        "if self._weigh(suspicion, evidence) or news:",
        "if self._weigh(suspicion, evidence):",
    ),
    Rule(
        "Lifeguard IV.C: a ping tells its target that it is suspected",
        "buddy_ping_tells_the_suspect",
        "probing",
        "state = max(claimed, record.state)",
        "state = State.ALIVE",
    ),
    Rule(
        "a pause of this process accuses nobody",
        "pause_accuses_nobody",
        "core",
        "self._prober.abandon()",
        "pass",
    ),
    Rule(
        "a refusal by the host, to two members, is evidence",
        "refused_is_evidence_at_once",
        "probing",
        "return Evidence.REFUSED",
        "return Evidence.SILENT",
    ),
    Rule(
        "one refusal may be a firewall's",
        "refused_by_a_firewall_between_us",
        "probing",
        "if self.refused and (self.helper_refused or not self.helpers):",
        "if self.refused:",
    ),
    Rule(
        "a stopped process gets more time",
        "stalled_host_gets_more_time",
        "lifeguard",
        "self._factor = factor",
        "pass",
    ),
    Rule(
        "some who hear of a suspicion look into it",
        "confirmers_probe_a_suspect_out_of_turn",
        "core",
        "if self._rng.random() * others < self._config.confirmers:",
        "if False:",
    ),
    Rule(
        "a stream gets through where datagrams are dropped",
        "probe_saved_by_stream",
        "probing",
        "return self._succeed(sequence) if sequence in self._probes else []",
        "return []",
    ),
    Rule(
        "one confused member buries nobody",
        "exchange_takes_a_death_for_a_doubt",
        "membership",
        "return [*self._hear_alive(alive, teller), *self._doubt(record)]\n        self.table",
        "return self._bury(held, record.incarnation, record.state, Reason.TOLD, teller)\n"
        "        self.table",
    ),
    Rule(
        "who hears nobody keeps its verdicts to itself",
        "verdicts_of_the_isolated_stay_private",
        "membership",
        "if self.isolated:",
        "if False:",
    ),
    Rule(
        "the dead are pinged for ever",
        "dead_members_are_pinged_for_ever",
        "contacts",
        "absent = dict.fromkeys(self._table.dead)",
        "absent: dict[MemberId, None] = {}",
    ),
    Rule(
        "a farewell is no death",
        "leave_is_no_death",
        "core",
        "self._queue.put(Left(self._membership.short, self.me.incarnation))",
        "pass",
    ),
    Rule(
        "one identity at two addresses is reported",
        "two_with_one_identity",
        "moves",
        "return [Conflict(member, move.held, claim.address)]",
        "return []",
    ),
    Rule(
        "a join and a death are followed by an exchange",
        "exchange_after_a_death",
        "core",
        "if came or died or left:\n            self.exchanges.soon()",
        "",
    ),
    Rule(
        "so is a farewell",
        "exchange_after_a_farewell",
        "core",
        "if came or died or left:",
        "if came or died:",
    ),
    Rule(
        "a suspect that speaks is asked: its refutation may have missed us",
        "suspect_that_speaks_is_asked",
        "core",
        "held is not None and held.state is State.SUSPECT:",
        "False:",
    ),
    Rule(
        "all that goes out stays within the rate",
        "budget_holds_rumours_back_first",
        "dissemination",
        "if self._tokens < size:",
        "if False:",
    ),
    Rule(
        "a user's event is delivered once",
        "user_events_once",
        "userevents",
        "if event in seen or",
        "if",
    ),
    Rule(
        "who is gone for long is forgotten",
        "forgotten_at_last",
        "core",
        "outcomes += self._membership.forget(held)",
        "pass",
    ),
]


def fails(script: str, place: Path) -> bool:
    """Play *script* with the code in *place*."""
    run = subprocess.run(
        [sys.executable, "-c", PLAY, str(SCRIPTS / f"{script}.txt")],
        cwd=place,
        env={**os.environ, "PYTHONPATH": str(place), "PYTHONDONTWRITEBYTECODE": "1"},
        capture_output=True,
        timeout=60,
    )
    assert run.returncode in (0, 3), run.stderr.decode()
    return run.returncode == 3


@pytest.fixture
def place(tmp_path: Path) -> Path:
    """A copy of the protocol, beside the tests as they are."""
    shutil.copytree(ROOT / "swarmlet" / "swim", tmp_path / "swarmlet" / "swim")
    shutil.copytree(ROOT / "swarmlet" / "util", tmp_path / "swarmlet" / "util")
    shutil.copy(ROOT / "swarmlet" / "__init__.py", tmp_path / "swarmlet")
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    return tmp_path


@pytest.mark.level3
@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.says)
def test_its_script_fails_without_the_rule(rule: Rule, place: Path) -> None:
    path = place / "swarmlet" / "swim" / f"{rule.file}.py"
    text = path.read_text()
    assert text.count(rule.text) == 1, f"{rule.file}.py: one place must hold the rule"
    path.write_text(text.replace(rule.text, rule.without))
    assert fails(rule.script, place)


def test_the_copy_without_a_change_passes(place: Path) -> None:
    """Or else the failures above would mean nothing."""
    assert not fails("probe_round_robin", place)
