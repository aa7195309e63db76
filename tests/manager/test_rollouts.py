"""Which revision a site gets, and seeded simulations of rollouts to sites that come and go."""

import random

import pytest

from swarmlet.fields.errors import SpecError
from swarmlet.manager.rollouts import (
    COMPLETE,
    HALTED,
    PAUSED,
    ROLLING,
    SPARE_REVISIONS,
    SiteProgress,
    advance,
    obsolete,
    order_for,
    parse_waves,
    resumed,
    wave_size,
)
from swarmlet.model import FleetRevision, FleetSite, Rollout

OFFLINE, RECONNECTING, BUSY, PROVED, FAILED = SiteProgress
NORTH = FleetSite(id="a", labels={"region": "north"})


def revision(number, is_complete=True, **fields):
    return FleetRevision(
        id="", stack="s", number=number, serial=10 * number, is_complete=is_complete, **fields
    )


def rollout(waves="1,25%,100%", **fields):
    return Rollout(id="s", waves=parse_waves(waves), **{"number": 2, "serial": 20, **fields})


def order(revisions, current, site=NORTH):
    found = order_for(revisions, current, site)
    return found and (found[0].number, found[1])


def test_waves_end_with_all_sites_and_others_are_refused():
    assert parse_waves("1, 10%") == ("1", "10%", "100%")
    assert [wave_size(wave, 30) for wave in ("1", "1%", "25%", "50", "100%")] == [1, 1, 8, 30, 30]
    for text in "", "0", "0%", "101%", "1,,2", "1.5", "-1", "1," * 10 + "1":
        with pytest.raises(SpecError):
            parse_waves(text)


def test_a_site_goes_back_only_with_a_higher_serial_number():
    both = [revision(1), revision(2, is_complete=False)]
    assert order(both, rollout()) == (1, 10)
    assert order(both, rollout(admitted=("a",))) == (2, 20)
    halted = advance(rollout(admitted=("a",)), {"a": FAILED}, 25)
    assert (halted.phase, order(both, halted)) == (HALTED, (1, 25))
    assert order(both, resumed(halted, 26)) == (2, 26)
    skipped = resumed(halted, 26, ["a"])
    assert order(both, skipped) == order(both, resumed(skipped, 27)) == (1, 26)
    assert order([revision(1), revision(2, withdrawn=30)], rollout()) == (1, 30)
    # Revision 3 replaces an unfinished rollout. The site's serial number 20 keeps it at 2.
    assert order([*both, revision(3, is_complete=False)], rollout(number=3)) == (1, 10)


def test_a_site_gets_the_newest_revision_that_selects_it():
    revisions = [revision(1, selector={"region": "north"}), revision(2, selector={"name": "b"})]
    sites = NORTH, FleetSite(id="b"), FleetSite(id="c")
    assert [order(revisions, rollout(), site) for site in sites] == [(1, 10), (2, 20), None]


def test_revisions_that_a_site_may_get_are_kept_with_a_few_spare_ones():
    south = [revision(number, selector={"region": "south"}) for number in range(3, 10)]
    revisions = [revision(1), revision(2, is_complete=False), *south, revision(10, False)]
    assert sorted(one.number for one in obsolete(revisions)) == [2, *range(3, 9 - SPARE_REVISIONS)]


def test_a_paused_rollout_admits_nobody_but_still_halts():
    paused = rollout(admitted=("a",), phase=PAUSED)
    assert advance(paused, {"a": PROVED, "b": BUSY}, 21) == paused
    assert advance(paused, {"a": FAILED, "b": BUSY}, 21).phase is HALTED


@pytest.mark.parametrize("seed", range(100))
def test_simulation(seed):
    """A good revision, one that fails, or one that takes each site that gets it off the network."""
    rng = random.Random(seed)
    kind = rng.choice(("good", "good", "fails", "cuts the link"))
    names = [f"s{number}" for number in range(rng.randint(1, 40))]
    never = set(rng.sample(names, rng.randrange(len(names))))
    current = rollout(rng.choice(("1,25%,100%", "2,3", "10%", "1,1,50%")))
    first_wave = wave_size(current.waves[0], len(names))
    ran, silent_for = dict.fromkeys(names, 0), dict.fromkeys(never, 99)

    def standing(name):
        if name in silent_for:
            return OFFLINE if silent_for[name] > 2 else RECONNECTING
        return BUSY if ran[name] < 3 else FAILED if kind == "fails" else PROVED

    for index in range(21, 321):
        is_stormy = index < 120
        lost_leader = is_stormy and rng.random() < 0.05
        for name in sorted(set(names) - never):
            is_cut = kind == "cuts the link" and name in current.admitted
            if is_cut or lost_leader or (is_stormy and rng.random() < 0.03):
                ran[name], silent_for[name] = 0, silent_for.get(name, 0) + 1
            elif name in silent_for and is_stormy and rng.random() < 0.5:
                silent_for[name] += 1
            else:
                silent_for.pop(name, None)
                ran[name] += name in current.admitted
        sites = {name: standing(name) for name in names}
        before, current = current, advance(current, sites, index)
        old = [sites[name] for name in before.admitted]
        new = current.admitted[len(before.admitted) :]
        assert all(sites[name] is BUSY for name in new), "only connected sites are admitted"
        if new or (current.phase is COMPLETE and before.phase is not COMPLETE):
            assert set(old) <= {PROVED, OFFLINE}
            is_substitute = current.has_substitute and len(new) == 1
            assert not old or is_substitute or PROVED in old[before.wave_start :]
        assert before.phase is not HALTED or current == before
    if kind == "good":
        assert current.phase is COMPLETE
        revisions = [revision(1), revision(2)]
        assert {order(revisions, current, FleetSite(id=name)) for name in names} == {(2, 20)}
    else:
        assert current.phase is (HALTED if kind == "fails" else ROLLING)
        assert len(current.admitted) <= first_wave + 1


def test_the_first_wave_has_only_the_sites_that_were_chosen_for_it():
    chosen = rollout("2,100%", first=("b", "c"))
    assert advance(chosen, {"a": BUSY, "b": OFFLINE, "c": OFFLINE}, 21) == chosen
    assert advance(chosen, {"a": BUSY, "b": OFFLINE, "c": BUSY}, 21).admitted == ("c",)
