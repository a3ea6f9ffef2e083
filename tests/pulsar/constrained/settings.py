"""The sizes of the scenario, and every setting that departs from Pulsar's defaults, with its reason."""

from dataclasses import dataclass

from tests.pulsar.cluster import ENSEMBLE, NAMESPACE
from tests.support.disks import Speed

MEMORY_MIB = 512
TOPICS = 8
TOPIC_PREFIX = f"persistent://{NAMESPACE}/steady-"
SEND_TIMEOUT_MS = 30_000  # the default of Pulsar's producers

# The values of Pulsar's bookkeeper.conf, without those for addresses, directories and Java's threads.
_PULSAR_BOOKIE = {
    "zkTimeout": 30_000,
    "nettyMaxFrameSizeBytes": 5253120,
    "maxPendingReadRequestsPerThread": 2500,
    "maxPendingAddRequestsPerThread": 10_000,
    "statsProviderClass": "org.apache.pulsar.metrics.prometheus.bookkeeper.PrometheusMetricsProvider",
    "journalFormatVersionToWrite": 5,
    "journalMaxSizeMB": 2048,
    "journalPreAllocSizeMB": 16,
    "journalRemoveFromPageCache": "true",
    "journalMaxGroupWaitMSec": 1,
    "journalBufferedWritesThreshold": 512 << 10,
    "journalAlignmentSize": 4096,
    "journalFlushWhenQueueEmpty": "false",
    "fileInfoFormatVersionToWrite": 0,
    "flushInterval": 60_000,
    "flushEntrylogBytes": 32 << 20,
    "logSizeLimit": 1 << 30,
    "readBufferSizeBytes": 4096,
    "minUsableSizeForIndexFileCreation": 1 << 30,
    "diskCheckInterval": 10_000,
    "dbStorage_writeCacheMaxSizeMb": "",
    "dbStorage_readAheadCacheMaxSizeMb": "",
    "dbStorage_readAheadCacheBatchSize": 100,
    "dbStorage_rocksDB_blockCacheSize": "",
    "dbStorage_rocksDB_writeBufferSizeMB": 64,
    "dbStorage_rocksDB_sstSizeInMB": 64,
    "dbStorage_rocksDB_blockSize": 65536,
    "dbStorage_rocksDB_bloomFilterBitsPerKey": 10,
    "dbStorage_rocksDB_numLevels": -1,
    "dbStorage_rocksDB_numFilesInLevel0": 4,
    "dbStorage_rocksDB_maxSizeInLevel1MB": 256,
    "gcOverreplicatedLedgerWaitTime": 86_400_000,
    "forceAllowCompaction": "true",
    "minorCompactionThreshold": 0.2,
    "majorCompactionThreshold": 0.5,
    "majorCompactionInterval": 86_400,
    "compactionMaxOutstandingRequests": 100_000,
    "isThrottleByBytes": "false",
    "compactionRate": 1000,
    "compactionRateByEntries": 1000,
    "compactionRateByBytes": 1_000_000,
    "autoRecoveryDaemonEnabled": "true",
    "lostBookieRecoveryDelay": 0,
    "openLedgerRereplicationGracePeriod": 30_000,
    "useV2WireProtocol": "true",
    "stickyReadSEnabled": "true",
    "reorderReadSequenceEnabled": "true",
    "reppDnsResolverClass": "org.apache.pulsar.zookeeper.ZkBookieRackAffinityMapping",
}
BOOKIE_SETTINGS = _PULSAR_BOOKIE | {
    # Pulsar's 15 minutes and one hour are longer than the run.
    "gcWaitTime": 10_000,
    "minorCompactionInterval": 20,
    # The four bookies share one machine, on which five backups would take up to 10 GiB for each.
    "journalMaxBackups": 0,
    "prometheusStatsHttpAddress": "127.0.0.1",
    "prometheusStatsHttpPort": 0,
}
BROKER_SETTINGS = {
    # Each bookie stores every entry, so only the spare can replace one. As with the default of 2/2/2, an add
    # waits for all its replicas, so the producers notice a stall of any bookie.
    "managedLedgerDefaultEnsembleSize": ENSEMBLE,
    "managedLedgerDefaultWriteQuorum": ENSEMBLE,
    "managedLedgerDefaultAckQuorum": ENSEMBLE,
    # Retention deletes only closed ledgers, and by default a ledger stays open for at least ten minutes.
    "managedLedgerMinLedgerRolloverTimeMinutes": 0,
    "managedLedgerMaxSizePerLedgerMbytes": 32,
    # There is one broker, and the load balancer needs the speed of a network card, which VMs do not report.
    "loadBalancerEnabled": "false",
}


@dataclass(frozen=True, slots=True)
class Plan:
    """The parameters of one run. `ledgers` is the speed of the ledger volumes."""

    messages_per_s: int
    message_bytes: int
    backlog_mib: int
    ledgers: Speed
