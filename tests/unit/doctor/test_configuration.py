"""Settings that are dangerous, and settings that are not."""

import pytest

from bkctl.config.bookie import load_bookie_settings
from bkctl.doctor.check import CheckState
from bkctl.doctor.configuration import check_collection_pace, check_configuration
from bkctl.doctor.cookies import check_cookies
from bkctl.offline.cookies import FieldComparison

GOOD = {
    "metadataServiceUri": "zk://zk1:2181/ledgers",
    "journalDirectories": "/disk1/journal",
    "ledgerDirectories": "/disk2/ledgers",
}


def found(**keys: str) -> dict[str, CheckState]:
    settings = load_bookie_settings(None, GOOD | {key.replace("__", "."): v for key, v in keys.items()})
    return {check.subject: check.state for check in check_configuration(settings)}


def test_a_good_configuration_is_one_line() -> None:
    assert found() == {"configuration": CheckState.OK}


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("journalSyncData", "false"),
        ("skipReplayJournalInvalidRecord", "true"),
        ("readOnlyModeEnabled", "false"),
        ("forceReadOnlyBookie", "true"),
        ("bkctl.checkFirstAdds", "false"),
    ],
)
def test_dangerous_values_are_warnings_that_name_the_key(key: str, value: str) -> None:
    assert found(**{key: value}) == {f"{key}={value}": CheckState.WARNING}


def test_taking_in_empty_disks_permanently_is_dangerous() -> None:
    keys = {"dataIntegrityChecking": "true", "dataIntegrityStampMissingCookies": "true"}
    assert found(**keys) == {"dataIntegrityStampMissingCookies=true": CheckState.WARNING}
    assert found(dataIntegrityStampMissingCookies="true") == {
        "dataIntegrityStampMissingCookies": CheckState.WARNING
    }


def test_unknown_keys_and_missing_protection() -> None:
    assert found(jurnalSyncData="true") == {"configuration": CheckState.WARNING}
    assert found(tlsProviderFactoryClass="org.example.Tls") == {"configuration": CheckState.PROBLEM}


def test_a_bookie_without_a_metadata_store_is_a_problem() -> None:
    assert found(metadataServiceUri="") == {"metadataServiceUri": CheckState.PROBLEM}


def test_oxia_without_deletions_is_a_warning_and_its_unusable_token_a_problem() -> None:
    uri = "metadata-store:oxia://oxia:6648/bookkeeper"
    assert found(metadataServiceUri=uri) == {"configuration": CheckState.OK}
    assert found(metadataServiceUri=uri, bkctl__oxiaDeleteLedgers="false") == {
        "bkctl.oxiaDeleteLedgers=false": CheckState.WARNING
    }
    assert found(metadataServiceUri=uri, bkctl__oxiaToken="/missing") == {
        "credentials for Oxia": CheckState.PROBLEM
    }


def test_keys_that_fix_the_pace_of_garbage_collection_are_listed_without_a_warning() -> None:
    keys = {"gcWaitTime": "900000", "compactionRate": "1000"}
    (check,) = check_collection_pace(load_bookie_settings(None, GOOD | keys))
    assert (check.subject, check.state) == ("gcWaitTime, compactionRate", CheckState.INFO)
    assert found(**keys) == {"configuration": CheckState.OK}
    assert not check_collection_pace(load_bookie_settings(None, GOOD))


def test_thresholds_and_places() -> None:
    assert found(diskUsageThreshold="0.99") == {"diskUsageThreshold": CheckState.WARNING}
    off = {"minorCompactionThreshold": "0", "majorCompactionThreshold": "0"}
    assert found(**off) == {"minorCompactionThreshold": CheckState.WARNING}
    assert found(journalDirectories="/tmp/bk-txn") == {"journalDirectories": CheckState.WARNING}
    assert found(indexDirectories="/data/../tmp") == {"indexDirectories": CheckState.WARNING}
    assert found(journalDirectories="/tmpfiles/bk-txn") == {"configuration": CheckState.OK}


# -- cookies --------------------------------------------------------------------------------------


def compared(field: str, same: bool, **directories: str | None) -> FieldComparison:
    return FieldComparison(field, "1\t/a", "1\t/b", directories, same, None if same else "do this")


def test_a_field_that_differs_is_named_with_its_fix() -> None:
    fields = [compared("cookie", True, a="present"), compared("ledger_directories", False, a="1\t/b", c=None)]
    (check,) = check_cookies(fields, "b1", asked=True)
    assert (check.name, check.state, check.fix) == ("ledger_directories", CheckState.PROBLEM, "do this")
    assert check.detail == ("ledger directories mismatch: configured /a; metadata /b; a /b; c nothing")


def test_without_the_metadata_store_nothing_is_claimed_of_it() -> None:
    agree, unknown = check_cookies([compared("cookie", True, a="present")], "b1", asked=False)
    assert (agree.state, unknown.state) == (CheckState.OK, CheckState.UNKNOWN)
    assert "metadata" not in agree.detail


def test_a_new_bookie_has_no_cookie_to_differ() -> None:
    (check,) = check_cookies([compared("cookie", True, a="no directory")], "b1", asked=True)
    assert check.state is CheckState.OK
    assert "a new bookie" in check.detail
