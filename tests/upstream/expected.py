"""Lists the tests that do not pass with bkctl, with the reasons. docs/compatibility.md shows both tables."""

DIFFERENCES: dict[str, tuple[str, ...]] = {
    "If most bookies disappear at once, the auditor waits 30 s before it marks their ledgers, because a "
    "metadata outage may have ended their sessions.": (
        "AuditorLedgerCheckerTest.testDelayedAuditWithMultipleBookieFailures",
        "AuditorLedgerCheckerTest.testToggleLedgerReplication",
    ),
    "The all-ledgers check trusts a bookie's list of entries, where Java reads the first and the last entry. "
    "bkctl's bookies find unreadable entries by [scrubbing](admin/disks.md#scrubbing). "
    "`auditorLedgerVerificationPercentage` above 0 adds the reads.": (
        "AuditorPeriodicCheckTest.testEntryLogCorruption",
        "AuditorPeriodicCheckTest.testPeriodicCheckWhenDisabled",
    ),
    "If a registered, writable bookie lacks entries, a worker copies them to that bookie. Java replaces the "
    "bookie, which copies the whole fragment.": ("AuditorPeriodicCheckTest.testFailedWriteRecovery",),
    "An under-replication marker always has a time, which the commands show and the checks use. "
    "`storeSystemTimeAsLedgerUnderreplicatedMarkTime` is ignored.": (
        "BookKeeperAdminTest.testTriggerAuditWithoutStoreSystemTimeAsLedgerUnderreplicatedMarkTime",
    ),
    "If the metadata is formatted under a running bookie, the new cluster's ledgers cannot overwrite those "
    "with the same ids, because the format may be a mistake. Their adds time out.": (
        "BookKeeperAdminTest.testBookkeeperAdminFormatResetsLedgerIds",
    ),
    "A bookie restores its registration if another process overwrites it, so that clients still find it.": (
        "BookKeeperAdminTest.testLegacyBookieServiceInfo",
    ),
    "A bookie unregisters at the start of its shutdown, so that clients stop choosing it. The test needs "
    "it to stay registered during the first check of Apache AutoRecovery, and passes "
    "if the stop is delayed.": ("AuditorPeriodicCheckTest.testDelayBookieAuditOfCheckAllLedgers",),
    "A bookie does not start with a key that does not match its certificate. An Apache bookie starts, and "
    "then fails every handshake.": (
        "TestTLS.testKeyMismatchFailure",
        "TestTLS.testRefreshDurationForBookieCerts",
    ),
}
"""Maps each deliberate difference to the tests that fail because of it."""

NOT_APPLICABLE: dict[str, tuple[str, ...]] = {
    "load a Java plug-in into the bookie, or connect to it within the JVM": (
        "TestTLS.testBookieAuthPluginDenyAccessToClientWithoutTLS",
        "TestTLS.testBookieAuthPluginDenyAccessToClientWithoutTLSAuthenticationLocal",
        "TestTLS.testBookieAuthPluginDenyAccesstoClientWithoutTLSAuthentication",
        "TestTLS.testBookieAuthPluginRequireClientTLSAuthentication",
        "TestTLS.testBookieAuthPluginRequireClientTLSAuthenticationLocal",
        "TestTLS.testConnectToLocalTLSClusterTLSClient",
    ),
    "use the Java objects inside a bookie": (
        "ForceReadOnlyBookieTest.testBookieForceStartAsReadOnly",
        "ReadOnlyBookieTest.testBookieContinueWritingIfMultipleLedgersPresent",
        "ReadOnlyBookieTest.testBookieShouldServeAsReadOnly",
        "ReadOnlyBookieTest.testBookieShouldTurnWritableFromReadOnly",
        "ReadOnlyBookieTest.testBookieShutdownIfReadOnlyModeNotEnabled",
    ),
    "expect a Java exception from a bookie that does not start": (
        "TestTLS.testStartTLSServerBadPassword",
        "TestTLS.testStartTLSServerNoKeyStore",
    ),
    "expect a registration without endpoints, which only the suite's embedded bookies have": (
        "BookKeeperAdminTest.testBookieServiceInfoReadonly",
        "BookKeeperAdminTest.testBookieServiceInfoWritable",
    ),
    "need a network interface besides loopback, and fail with Apache bookies too": (
        "TestSpeculativeBatchRead.testSequenceReadLocalEnsemble",
        "TestSpeculativeRead.testSequenceReadLocalEnsemble",
    ),
    "need the files of another storage class": ("AuditorPeriodicCheckTest.testIndexCorruption",),
}
"""Maps each reason why a test cannot judge bkctl to those tests. A reason continues "tests that"."""
