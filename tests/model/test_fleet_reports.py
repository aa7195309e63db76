"""What a hub keeps of a site's report."""

from swarmlet.model.fleet import MESSAGE_CHARACTERS_MAX, read_report_untrusted


def message_after(text):
    stacks = {"shop": {"ID": "1.1.1", "State": "failed", "Message": text}}
    return read_report_untrusted({"Verdict": "well", "Stacks": stacks})["Stacks"]["shop"]["Message"]


def test_a_refusal_keeps_the_advice_at_its_end_and_is_bounded():
    refusal = "the volume has files. " * 25 + "Add `start_empty`"
    assert message_after(refusal) == refusal
    assert len(message_after("x" * 100_000)) <= MESSAGE_CHARACTERS_MAX
