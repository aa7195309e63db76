"""Undoing an adoption."""

from unittest.mock import Mock

from swarmlet.adopt.journal import Journal, Undo
from swarmlet.client.sync import Refused


def test_dockers_node_is_activated_again_although_another_change_came_first(tmp_path):
    journal, docker, said = Journal(tmp_path), Mock(), Mock()
    journal.projects["shop"] = {"Steps": [["restore_availability", "n1", "active"]]}
    docker.get.side_effect = [{"Spec": {}, "Version": {"Index": index}} for index in (7, 8)]
    docker.post.side_effect = [Refused(500, "update out of sequence"), None]
    Undo(journal, "shop", docker, Mock(), said).run()
    docker.post.assert_called_with("/nodes/n1/update", {"Availability": "active"}, version=8)
    said.assert_not_called()
