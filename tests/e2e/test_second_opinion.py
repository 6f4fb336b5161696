"""Porcupine and the judge on edits of a real history: where one task decides, they agree."""

from __future__ import annotations

from pathlib import Path

import msgspec
import pytest

from chaos.checker.judge import write_results
from chaos.cli.app import main
from chaos.cli.second_opinion import Opinion, _may_have_refunded, opinions
from chaos.history.run_folder import Run
from chaos.history.synthetic import SyntheticHistory, write_run
from tests.chaos.checker.test_edits import RIGHT, WRONG
from tests.chaos.checker.test_refunds import refunded
from tests.chaos.checker.test_successors import ENDS, MISTAKES, followed, mistaken
from tests.chaos.edits.base import Edited
from tests.chaos.edits.registry import EDITS, Edit

pytestmark = pytest.mark.timeout(600)

NOT_OF_ONE_TASK: dict[str, str] = {
    "Its model compares no time with what was asked for: delays, backoffs, lengths of leases.": """
        a_backoff_that_is_short a_delay_that_was_more a_reschedule_by_more a_snooze_that_is_short
        a_next_run_too_early a_due_time_that_was_made_early a_reply_with_a_due_time_earlier
        a_delay_that_was_less a_reschedule_by_less another_due_ms_in_a_reply_to_nack
        a_due_time_that_was_made_late a_lease_is_shorter a_lease_is_longer
        an_extension_that_is_longer an_extension_that_is_shorter a_lease_with_an_earlier_due_time
        a_backoff_after_nack_that_is_too_long a_backoff_after_expire_that_is_too_long
        a_backoff_of_ten_minutes a_debounce_that_is_early a_debounce_that_is_early_by_an_hour
        a_debounce_that_is_late an_enqueue_ten_seconds_after_its_end
        an_early_end_of_a_lease_that_kills a_lease_that_is_over a_look_with_another_expire_ms
        a_look_with_another_due_ms a_promotion_that_moves_the_due_time
        a_retry_beyond_the_extended_lease a_retry_with_an_expired_lease
        a_retry_that_lengthens_the_lease a_late_retry_of_enqueue_with_another_due_time
        a_late_retry_of_nack_with_another_due_time a_late_retry_of_snooze_with_another_due_time
    """,
    "Linearizability has no bound on how long what the store does by itself may take.": """
        cancelled_while_overdue late_before_trouble_began promoted_late one_task_late_by_far
        ready_and_not_delivered
        one_worker_that_gets_nothing several_short_waits_that_get_nothing
        a_wait_that_got_other_tasks a_full_reply_that_came_late a_stream_that_gets_nothing
        a_wait_without_an_answer a_scheduler_that_is_stopped_meanwhile
        a_server_that_is_stopped_meanwhile trouble_of_another_topic handed_back_and_not_delivered
        a_disk_that_was_slow_before
        an_expired_lease_that_is_given_back_late an_expired_lease_that_is_never_given_back
        late_and_a_pause_without_effect not_delivered_and_a_pause_without_effect
        late_and_a_resume_without_a_reply an_empty_reply a_lease_without_a_reply_that_never_ends
    """,
    "Other tasks, other requests, or the whole shard show it.": """
        a_count_that_falls two_leaders_for_long one_lease_for_two_requests one_token_for_two_tasks
        more_tasks_than_were_asked_for a_task_of_another_topic counted_in_another_state
        counts_that_stand_still counts_of_nothing a_list_that_lacks_one a_list_that_is_empty
        a_list_of_another_state a_list_with_one_twice counted_in_quarantine
        more_leases_than_a_topic_allows more_leases_a_second one_lease_twice_in_a_reply
        a_reply_that_lacks_a_lease more_leases_than_asked_for_without_a_reply
        a_redrive_that_counts_fewer a_redrive_that_counts_more a_redrive_that_leaves_one
        a_redrive_of_nothing a_purge_that_counts_fewer a_purge_that_counts_more
        stats_of_a_deleted_topic pause_of_a_deleted_topic
        a_cancel_by_key_that_counts_more a_cancel_by_key_that_counts_fewer
        a_retry_that_raises_max_tasks overlapping_attempts_that_both_lease
        a_list_that_misses_a_lease counts_from_before_a_backoff
        two_leases_with_a_limit_of_one three_leases_with_a_limit_of_two
        three_leases_with_limits_of_one_and_two a_second_lease_of_an_unconfirmed_enqueue
    """,
    "Its model has neither a task's key limit nor its result.": """
        a_key_limit_that_grew a_key_limit_that_was_dropped a_result_that_a_retry_added
        a_result_that_is_gone the_result_of_a_rejected_ack a_result_that_was_dropped_after_its_ack
        the_result_of_a_retry a_result_that_changes_between_reads a_result_that_was_ignored
        a_kept_result_without_bytes the_result_of_another_task
    """,
    "Its model does not know when a topic was purged, or which tasks a redrive changed.": """
        seen_purged_before_the_purge seen_purged_and_then_redriven
    """,
    "Another order of the clients' replies explains it; the store's journal does not.": """
        a_revision_of_run_again_that_there_is_not a_revision_of_get_that_there_is_not
        another_incarnation_in_a_reply_to_enqueue an_enqueue_that_vanished
        an_enqueue_of_a_lineage_that_is_gone a_lease_of_another_revision
        another_state_in_a_reply_to_nack a_extend_that_did_not_happen
        a_failed_extend_that_took_effect extend_of_no_request half_of_run_again
        a_task_in_quarantine a_death_with_attempts_of_its_own_left a_ready_task_that_gives_way
        a_redrive_that_gives_no_attempts a_nack_that_drops_the_deadline expired_early
        a_promotion_that_drops_the_deadline a_nack_that_moves_the_deadline expired_while_it_ran
        cancelled_by_a_shorter_key
        a_look_into_the_past a_look_into_the_future a_cancel_before_its_request
    """,
    "A refused request is one that did not happen, unless it is a cancel or a reschedule.": """
        a_ack_refused_with_a_good_token a_extend_refused_with_a_good_token
        a_nack_refused_with_a_good_token a_release_refused_with_a_good_token
        a_snooze_refused_with_a_good_token refused_long_before_the_lease_expired
        an_ack_refused_late a_free_id_that_is_refused_with_TASK_ID_CONFLICT
        a_free_id_that_is_refused_with_TASK_FINISHED a_free_id_that_is_refused_with_TASK_LEASED
        a_repeat_that_conflicts a_ack_that_did_not_find_its_task
        a_extend_that_did_not_find_its_task a_nack_that_did_not_find_its_task
        a_release_that_did_not_find_its_task a_snooze_that_did_not_find_its_task
        a_first_snooze_beyond_the_limit a_replacement_of_a_scheduled_task_that_says_leased
        a_revision_that_was_right a_revision_that_was_not_named a_dead_task_that_is_said_to_live
        a_rejected_retry_of_nack a_rejected_retry_of_snooze a_rejected_retry_of_run_again
        a_short_lease_with_TASK_READY a_short_lease_with_TASK_FINISHED
        a_backoff_with_the_error_of_a_lease
    """,
    "Receipts, policies, and the fields of the reply to a repeat are not part of its states.": """
        a_receipt_that_waited_for_no_replica a_receipt_that_says_fast
        a_receipt_that_says_all_and_names_one a_lease_with_a_weak_receipt
        a_repeated_ack_with_another_revision a_receipt_of_a_lost_lineage
        a_lease_with_another_number_of_attempts a_lease_with_another_backoff
        a_late_retry_of_nack_that_says_dead a_retry_of_reschedule_with_a_later_revision
        a_retried_retrieve_with_another_policy a_retried_retrieve_with_another_incarnation
        a_retried_retrieve_with_another_promotion a_retried_retrieve_with_another_attempt
        a_retried_retrieve_with_another_run a_retried_retrieve_with_another_due_ms
        a_retried_retrieve_with_another_expire_ms a_retried_retrieve_with_another_revision
    """,
}
"""Why Porcupine finds an order where clients saw an anomaly. The judge is right about each."""


@pytest.fixture(scope="module")
def asked(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[Opinion, bool]]:
    """By the name of an edit, Porcupine's opinion, and whether clients saw the edit at all."""
    folder = tmp_path_factory.mktemp("edits")
    encoder = msgspec.json.Encoder()
    base = encoder.encode_lines(Edited().events)
    histories = {"": base}
    for edit in (*WRONG, *RIGHT):
        run = Edited()
        edit.change(run)
        events = encoder.encode_lines(run.events)
        # What changes the journal alone need not be asked again.
        histories |= {edit.name: events} if events != base else {}
    paths = [folder / f"{name}.jsonl" for name in histories]
    for path, events in zip(paths, histories.values(), strict=True):
        path.write_bytes(events)
    found = dict(zip(histories, opinions(paths), strict=True))
    assert not any(opinion.undecided for opinion in found.values())
    names = [edit.name for edit in (*WRONG, *RIGHT)]
    return {name: (found.get(name, found[""]), name in found) for name in names}


def _impossible(edits: list[Edit], asked: dict[str, tuple[Opinion, bool]]) -> set[str]:
    return {edit.name for edit in edits if asked[edit.name][0].impossible}


def test_edits_that_break_no_promise_have_an_order(asked: dict[str, tuple[Opinion, bool]]) -> None:
    assert not _impossible(RIGHT, asked)


def test_an_anomaly_that_clients_saw_has_no_order_or_a_reason(
    asked: dict[str, tuple[Opinion, bool]],
) -> None:
    explained = set(" ".join(NOT_OF_ONE_TASK.values()).split())
    seen = {edit.name for edit in WRONG if asked[edit.name][1]}
    assert _impossible(WRONG, asked) == seen - explained


def test_a_run_again_may_be_retried_after_its_next_run_has_changed(tmp_path):
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=0)
    history.wait(0.01)
    history.promote()
    lease = history.lease()
    first = history.run_again(lease)
    history.reschedule("a")
    assert history.run_again(lease).revision == first.revision
    (opinion,) = opinions([write_run(tmp_path, history).history])
    assert not opinion.impossible


def test_a_run_again_whose_reply_was_lost_may_be_retried_later(tmp_path):
    history = SyntheticHistory()
    history.enqueue("a", delay_ms=0)
    history.promote()
    lease = history.lease()
    history.run_again(lease, lost=True, process="lost")
    history.reschedule("a")
    history.run_again(lease)
    (opinion,) = opinions([write_run(tmp_path, history).history])
    assert not opinion.impossible


def test_successors_have_an_order_unless_the_store_mishandles_them(tmp_path):
    histories = {end: followed(end) for end in ENDS} | {name: mistaken(name) for name in MISTAKES}
    paths = [write_run(tmp_path / name, history).history for name, history in histories.items()]
    found = dict(zip(histories, opinions(paths), strict=True))
    # Porcupine does not judge lateness, or a worker's request that was rejected.
    expected = MISTAKES.keys() - {"late", "retry rejected"}
    assert {name for name, opinion in found.items() if opinion.impossible} == expected


def test_a_refund_is_considered_only_in_a_run_that_had_one(tmp_path):
    run = write_run(tmp_path, refunded())
    assert opinions([run.history])[0].impossible
    assert not opinions([run.history], refunded=True)[0].impossible
    assert _may_have_refunded(run)


def test_the_command_names_a_task_that_the_judge_does_not(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    run = Edited()
    write_results(Run(tmp_path), run.judged(tmp_path))
    assert main(["second-opinion", str(tmp_path)]) == 0
    assert "0 not linearizable" in capsys.readouterr().out
    # As if the judge had overlooked what is wrong here.
    EDITS["delivered_after_its_cancel"].change(run)
    results = run.judged(tmp_path)
    assert main(["second-opinion", str(tmp_path)]) == 1
    assert "no valid order explains retrieve" in capsys.readouterr().out
    write_results(Run(tmp_path), results)
    assert main(["second-opinion", str(tmp_path)]) == 0


def test_an_empty_history_is_undecided(tmp_path):
    write_results(Run(tmp_path), Edited().judged(tmp_path))
    Run(tmp_path).history.write_text("")
    assert main(["second-opinion", str(tmp_path)]) == 2
