"""A guard follows replaced hosts, and leaves their old addresses alone."""

from ddq.node.guard.access import Memory
from ddq.node.guard.choice import Choice, Peer, combine
from ddq.node.guard.roster import Roster

A, B, C, D, E, F = (f"127.0.0.{n}:1" for n in range(1, 7))


def hear(roster, group, down=(), aliases=None):
    """Run two rounds against Sentinels that know each other, and return their choice."""
    for _ in range(2):
        reports = {}
        for at in roster.sentinels:
            if (own := (aliases or {}).get(at, at)) in group and own not in down:
                peers = tuple(Peer(p, p, p not in down) for p in group if p != own)
                reports[at] = Choice("master", run_id=own, peers=peers)
        choice = combine(roster.hear_sentinels(reports), roster.sentinels_count)
    return choice


def test_all_sentinels_are_replaced_while_the_guard_restarts():
    group, memory = [A, B, C], Memory()
    for new in (D, E, F):
        roster = Roster([A, B, C], memory)
        assert roster.sentinels == set(group)
        old, *group = *group, new
        assert hear(roster, [old, *group], down=[old]).is_agreed
        assert old in roster.sentinels
        hear(roster, group)
        roster.save()
    assert hear(roster, group, down=[D]).is_agreed
    assert not hear(roster, group, down=[D, E]).is_agreed
    hear(roster, [])
    assert roster.sentinels == {D, E, F}


def test_sentinels_that_were_just_reset_retire_no_address():
    roster = Roster([A, B, C])
    for group in ([A, B, C], [A], [A, B]):
        hear(roster, group)
        assert roster.sentinels == {A, B, C}


def test_five_become_three_and_five_again():
    roster = Roster([A, B, C, D, E])
    for group in ([A, B, C], [A, B, C, D, E]):
        hear(roster, group)
        assert (roster.sentinels, roster.sentinels_count) == (set(group), len(group))


def test_a_new_guard_does_not_contact_the_host_that_its_own_replaces():
    roster = Roster([B, C, D])
    hear(roster, [A, B, C, D], down=[A])
    assert A not in roster.sentinels


def test_a_sentinel_keeps_its_host_name_and_has_one_vote():
    roster = Roster(["name:1", B, C])
    hear(roster, [A, B, C])
    assert roster.sentinels == {"name:1", A, B, C}
    assert not hear(roster, [A, B, C], down=[B, C], aliases={"name:1": A}).is_agreed
