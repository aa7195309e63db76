"""When the incidents of a site begin and end, and which are kept."""

from swarmlet.manager.incidents import INCIDENTS_MAX, KEPT_SECONDS, recent, updated
from swarmlet.model import SiteIncident
from swarmlet.model.fleet import SILENT


def look(incidents, now, *ids):
    return updated(incidents, {id_: SiteIncident(id=id_, began_at=now) for id_ in ids}, now)


def spans(incidents):
    return [(one.id, one.began_at, one.ended_at) for one in incidents]


def test_a_problem_that_flaps_is_one_incident_and_a_later_one_another():
    found = look(look(look((), 10, "disk"), 20), 30, "disk")
    assert spans(found) == [("disk", 10, 0)]
    assert spans(look(look(found, 40), 1000, "disk")) == [("disk", 10, 40), ("disk", 1000, 0)]


def test_silence_ends_no_other_incident():
    found = look(look((), 10, "disk"), 20, SILENT)
    assert spans(found) == [("disk", 10, 0), (SILENT, 20, 0)]
    assert spans(look(found, 30, "disk")) == [("disk", 10, 0), (SILENT, 20, 30)]


def test_old_incidents_go_without_a_write_of_their_own():
    found, later = look(look((), 10, "disk", "node"), 20, "node"), 21 + KEPT_SECONDS
    assert look(found, later, "node") is found
    assert spans(recent(found, later)) == [("node", 10, 0)]
    assert spans(look(found, later)) == [("node", 10, later)]


def test_many_incidents_displace_the_oldest_but_none_that_goes_on():
    found = ()
    for now in range(1, 100):
        found = look(found, now, "lasting", f"short/{now}")
    assert len(found) == INCIDENTS_MAX
    assert (spans(found)[0], spans(found)[-1]) == (("lasting", 1, 0), ("short/99", 99, 0))
