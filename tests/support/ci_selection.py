"""Lists the long and interop tests that CI runs (`make test-selection`), by feature.

`make test-all` runs all of them, which takes too long for every commit. Each feature names its test modules,
and for each module the selected tests. An empty list means that another module represents the feature in CI.
A test name selects the first case of a parametrized test; `name[text]` selects the first case whose id
contains `text`, and `ALL` selects every test of the module.

Every interop module, and every module whose tests are all marked `long`, must belong to a feature.
Modules with only some long tests need no entry, because CI runs the others in their tiers.
"""

from collections.abc import Sequence
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]
ALL = "*"

Features = dict[str, dict[str, list[str]]]

LONG: Features = {
    "Disk failures": {
        "faults/test_failing_disk.py": [
            "test_a_sync_that_failed_once_is_never_trusted_again",
            "test_a_ledger_disk_that_is_full_and_freed_ten_times_loses_nothing",
        ],
        "faults/test_journal_devices.py": [],
        "integration/test_block_device.py": [],
        "faults/test_hung_disk.py": [
            "test_a_hung_directory_affects_only_its_own_ledgers[ledgers-compaction]",
            "test_a_hung_directory_affects_only_its_own_ledgers[index-flush]",
            "test_a_bookie_with_one_directory_is_read_only_while_that_hangs[ledgers]",
        ],
    },
    "Bookies that change their addresses": {"integration/test_pods.py": [ALL]},
    "Scrubbing and repair": {
        "integration/test_scrub.py": ["test_a_hundred_corrupt_places_are_repaired_in_one_pass_under_load"],
    },
    "Memory of readers and bookies": {
        "integration/test_reader_memory.py": ["test_the_peak_memory_is_bounded"],
        "integration/test_small_container.py": [],
    },
    "Full disks": {
        "integration/test_full_disk.py": [
            "test_a_disk_that_others_fill_to_the_last_byte_refuses_adds_until_there_is_space"
        ],
        "integration/test_full_cluster.py": [
            "test_a_blocked_recovery_names_the_full_disk_and_remedies_that_work[delete]"
        ],
        "integration/test_promised_space.py": ["test_generated_layouts[1]"],
        "integration/test_small_volume.py": [],
        "integration/test_holes.py": [],
        "integration/test_grown_write_cache.py": [],
    },
    "Crashes and restarts": {
        "integration/test_crashes.py": ["test_no_acknowledged_entry_is_lost_when_all_bookies_are_killed"],
        "integration/test_round_trip.py": [],
        "torture/test_fast_cases.py": ["test_a_round_ends_without_a_violation"],
    },
    "Admin endpoints": {
        "integration/test_admin.py": [
            "test_an_operator_steers_a_bookie",
            "test_a_collection_is_watched_begun_paused_and_resumed",
        ],
    },
    "Autorecovery": {
        "integration/test_autorecovery.py": [
            "test_bookies_restore_the_replicas_of_the_one_that_was_the_auditor"
        ],
    },
    "Bookie probes and preflight checks": {
        "integration/test_bookie_operations.py": [
            "test_probes_and_stop_checks_follow_a_bookie_that_is_killed",
            "test_a_preflight_before_the_first_start_changes_nothing",
        ],
    },
    "Benchmark commands": {
        "integration/test_cli_bench.py": ["test_writes_at_a_rate_over_ledgers_have_stable_keys"],
    },
    "Local cluster": {
        "integration/test_cli_cluster.py": ["test_detached_clusters_run_until_down"],
    },
    "Demo": {
        "integration/test_cli_demo.py": ["test_a_demo_that_is_interrupted_cleans_up"],
    },
    "Ledger inspection": {
        "integration/test_cli_ledger_inspection.py": ["test_entries_that_a_disk_lost_and_that_rotted"],
    },
    "Client configuration": {
        "integration/test_client_entry_points.py": ["test_it_gets_in_and_keeps_replicas_in_two_racks"],
    },
    "C extension": {
        "integration/test_compiled_loops.py": [
            "test_both_forms_store_the_same_and_take_over_from_each_other"
        ],
    },
    "Backfill of missing replicas": {
        "integration/test_full_replication.py": [
            "test_a_bookie_that_was_killed_and_restarted_gets_what_it_missed"
        ],
    },
    "Data integrity check": {
        "integration/test_data_integrity.py": ["test_what_a_bookie_lost_comes_back"],
    },
    "Decommissioning and bookie recovery": {
        "integration/test_bookie_removal.py": ["test_a_bookie_that_runs_is_emptied_and_may_stop"],
    },
    "Ledger export and import": {
        "integration/test_ledger_export.py": [ALL],
    },
    "Rebalancing": {
        "integration/test_rebalance.py": [
            "test_a_bookie_that_joined_gets_its_share_though_the_command_is_killed"
        ],
    },
    "Lost entries": {
        "integration/test_lost_entries.py": [
            "test_the_entries_around_a_corrupt_one_get_their_second_replica"
        ],
    },
    "Generated deployments": {
        "integration/test_generated_deployments.py": [ALL],
    },
    "Health checks": {
        "integration/test_health.py": ["test_a_killed_bookie_makes_health_10_and_is_awaited"],
    },
    "Offline tools": {
        "integration/test_index_rebuild.py": ["test_a_killed_bookie_serves_everything_after_a_rebuild"],
        "integration/test_offline_index.py": [],
        "integration/test_offline_live.py": ["test_a_running_bookie_is_inspected_and_left_alone"],
    },
    "Resource limits": {
        "integration/test_large_entries.py": [
            "test_entries_as_large_as_the_bookies_allow_are_written_read_and_recovered"
        ],
        "integration/test_open_files.py": ["test_idle_clients_leave_a_bookie_its_files[200:200]"],
        "integration/test_many_ledgers.py": [],
    },
    "Authentication and authorization": {
        "integration/test_secure_cluster.py": [
            "test_an_operator_may_do_all_a_reader_may_read_and_an_unauthenticated_client_nothing"
        ],
    },
    "Metadata store outages": {
        "integration/test_store_outage.py": ["test_without_zookeeper_entries_are_read_and_adds_wait"],
        "integration/test_zookeeper_ensemble.py": [],
    },
    "History of events": {
        "integration/test_event_history.py": [ALL],
    },
    "Live view": {
        "integration/test_top.py": [
            "test_a_bookie_dies_under_a_writer_and_the_view_shows_it",
            "test_quitting_restores_the_terminal",
        ],
        "integration/test_top_incidents.py": [
            "test_a_lost_bookie_is_decommissioned",
            "test_a_payload_is_found_among_100_000_entries_and_in_a_stream",
        ],
        "unit/tui/test_screens.py": ["test_the_screenshots_are_not_stale"],
        "unit/tui/test_keys.py": [
            "test_a_reversible_action_runs_after_y_and_is_reported",
            "test_r_begins_and_ends_a_recording_that_can_be_replayed",
        ],
    },
    "Admin shell": {
        "integration/test_repl.py": [
            "test_tab_completes_ids_and_all_commands_share_one_session",
            "test_the_life_of_a_ledger_needs_no_id_and_leaves_the_shell_working[zookeeper]",
            "test_pipes_settings_the_pager_and_the_editor[sqlite]",
        ],
    },
    "Live view in a browser": {
        "integration/test_top_web.py": ["test_a_browser_shows_the_cluster_and_takes_keys"],
    },
}

INTEROP: Features = {
    "Java client on bkctl bookies": {
        "interop/test_java_client.py": [
            "test_pipelined_adds_are_read_back",
            "test_entries_may_arrive_in_any_order",
        ],
        "interop/test_java_client_tailing.py": [
            "test_long_poll_brings_every_entry_once",
            "test_writer_is_fenced_by_a_recovering_reader",
        ],
        "interop/test_java_client_failures.py": [],
    },
    "bkctl client on Java bookies": {
        "interop/test_bkctl_client.py": [
            "test_pipelined_adds_are_read_back_by_us_and_by_java",
            "test_batch_read_gives_a_prefix_within_its_limits",
            "test_ranges_are_read_by_batch_reads_alone",
        ],
        "interop/test_bkctl_client_faults.py": [],
        "interop/test_bkctl_client_open_ledgers.py": [],
        "interop/test_bkctl_client_readers.py": [],
    },
    "Commands on Java bookies": {
        "interop/test_bkctl_operator_commands.py": [
            "test_a_java_cluster_lacks_only_autorecovery",
            "test_replicas_on_java_bookies_are_counted_verified_and_judged",
        ],
        "interop/test_bkctl_client_commands.py": [],
    },
    "Mixed ensembles and ledger recovery": {
        "interop/test_mixed_recovery.py": [
            "test_writer_is_fenced_and_all_it_was_promised_is_kept",
            "test_two_recoverers_one_of_each_kind_find_one_end",
        ],
        "interop/test_reused_address.py": ["test_a_java_recovery_fails_instead_of_truncating_the_ledger"],
        "interop/test_mixed_ensembles.py": [
            "test_stripes_are_read_in_batches_only_from_the_bookies_that_support_it"
        ],
        "interop/test_mixed_failures.py": [],
    },
    "Autorecovery": {
        "interop/test_autorecovery.py": [
            "test_ledgers_of_a_dead_bookie_name_the_new_one_and_no_mark_is_left",
            "test_repaired_ledgers_are_read_by_both_clients",
        ],
        "interop/test_autorecovery_kills.py": [],
        "interop/test_autorecovery_pulsar.py": [],
        "interop/test_failed_directory.py": [],
        "interop/test_imports.py": [],
        "interop/test_lost_entries.py": [],
        "interop/test_rolling_restart.py": [],
        "interop/test_scrub.py": [],
    },
    "Decommissioning and over-replication": {
        "interop/test_removals.py": ["test_bkctl_empties_a_java_bookie_and_removes_another"],
        "interop/test_over_replication.py": [],
    },
    "HTTP API": {
        "interop/test_admin_responses.py": ["test_both_give_the_same_response_to_each_request"],
        "interop/test_autorecovery_responses.py": [],
        "interop/test_http_changes.py": [
            "test_the_table_has_every_route",
            "test_no_request_changes_more_than_on_an_apache_bookie",
        ],
        "interop/test_java_http.py": [],
        "interop/test_metrics.py": [],
        "interop/test_event_history.py": [],
    },
    "Disk formats": {
        "interop/test_disks.py": ["test_everything_is_there_after_orderly_changes_of_hands"],
        "interop/test_disks_bkctl_gc.py": [],
        "interop/test_disks_holes.py": [],
        "interop/test_disks_java_tools.py": [],
    },
    "Storage conversion": {
        "interop/test_disks_converted.py": ["test_everything_is_there_after_conversions_to_and_fro"],
    },
    "Metadata": {
        "interop/test_metadata_ledgers.py": [
            "test_both_write_the_same_bytes_for_the_same_content",
            "test_what_one_wrote_is_rewritten_by_the_other_byte_for_byte",
        ],
        "interop/test_metadata_clusters.py": [
            "test_both_initialise_a_cluster_with_the_same_nodes",
            "test_ids_drawn_in_turns_continue_where_the_other_stopped",
        ],
        "interop/test_metadata_bookies.py": ["test_both_write_the_same_cookie"],
        "interop/test_metadata_changes.py": [],
        "interop/test_metadata_files.py": [],
    },
    "Configuration and bookie ids": {
        "interop/test_configuration.py": [ALL],
        "interop/test_identities.py": [],
    },
    "Placement": {
        "interop/test_placement.py": [ALL],
    },
    "Shell": {
        "interop/test_old_shell.py": ["test_the_same_lines_end_alike_and_print_the_same"],
        "interop/test_old_scripts.py": [],
        "interop/test_migration_guide.py": [],
    },
    "TLS": {
        "interop/test_tls.py": ["test_each_kind_of_store_opens_a_mixed_ensemble"],
        "interop/test_key_stores.py": ["test_stores_of_keytool_trust_the_same"],
        "interop/test_certificate_roles.py": [],
    },
    "SASL": {
        "interop/test_sasl.py": [
            "test_every_client_writes_to_all_bookies_and_reads_what_others_wrote[kerberos-bkctl]",
            "test_java_reads_jaas_files_as_bkctl_does",
        ],
        "interop/test_sasl_over_tls.py": [],
        "interop/test_sasl_rejected.py": [],
    },
    "Secured ZooKeeper": {
        "interop/test_secured_zookeeper.py": ["test_bookies_and_clients_of_either_kind_share_an_identity"],
    },
    "Streams": {
        "interop/test_streams.py": [
            "test_bkctl_reads_what_java_wrote",
            "test_java_reads_what_bkctl_wrote",
            "test_a_takeover_fences_the_other_library",
        ],
    },
    "Oxia": {
        "interop/test_oxia.py": [
            "test_both_see_the_same_bookies_and_cookies",
            "test_ids_drawn_in_turns_are_consecutive",
            "test_each_reads_recovers_and_deletes_the_ledgers_of_the_other",
            "test_both_garbage_collectors_delete_only_deleted_ledgers",
        ],
    },
    "Pulsar": {
        "interop/test_pulsar_broker.py": ["test_an_application_uses_it"],
        "interop/test_store_pauses.py": [ALL],
    },
}


def selected_tests() -> dict[Path, list[str]]:
    """Return the entries of each module that has any."""
    return {
        TESTS / module: entries
        for modules in (*LONG.values(), *INTEROP.values())
        for module, entries in modules.items()
        if entries
    }


def select(items: Sequence[pytest.Item], selection: dict[Path, list[str]]) -> list[pytest.Item]:
    """Return the items that `selection` names, in their original order.

    Raises:
        pytest.UsageError: An entry matches no item.
    """
    chosen = set[pytest.Item]()
    for path, entries in selection.items():
        for entry in entries:
            matching = [item for item in items if item.path == path and _matches(entry, item.name)]
            if not matching:
                raise pytest.UsageError(f"{path.name} has no test {entry}; update {__name__}")
            chosen.update(matching if entry == ALL else matching[:1])
    return [item for item in items if item in chosen]


def _matches(entry: str, test_name: str) -> bool:
    wanted_function, _, wanted_case = entry.removesuffix("]").partition("[")
    function, _, case = test_name.partition("[")
    return entry == ALL or (function == wanted_function and wanted_case in case)


class CiSelection:
    """The pytest plugin behind `--ci-selection`."""

    def __init__(self) -> None:
        self._selection = selected_tests()

    def pytest_ignore_collect(self, collection_path: Path) -> bool | None:
        return True if collection_path.match("test_*.py") and collection_path not in self._selection else None

    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        chosen = select(items, self._selection)
        config.hook.pytest_deselected(items=[item for item in items if item not in chosen])
        items[:] = chosen
