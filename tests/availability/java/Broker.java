import io.netty.channel.EventLoopGroup;
import io.netty.channel.nio.NioEventLoopGroup;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.mledger.ManagedLedger;
import org.apache.bookkeeper.mledger.ManagedLedgerConfig;
import org.apache.bookkeeper.mledger.ManagedLedgerFactoryConfig;
import org.apache.bookkeeper.mledger.impl.ManagedLedgerFactoryImpl;
import org.apache.pulsar.broker.BookKeeperClientFactoryImpl;
import org.apache.pulsar.broker.ServiceConfiguration;

/** The storage layer of a Pulsar broker. Pulsar's own factory configures its BookKeeper client. */
final class Broker {
    private static final EventLoopGroup EVENT_LOOP = new NioEventLoopGroup(1);

    final GatedStore store;
    private final ServiceConfiguration settings = new ServiceConfiguration();
    private final BookKeeper client;
    private final ManagedLedgerFactoryImpl factory;

    Broker(String storeUrl, boolean proxied) throws Exception {
        store = new GatedStore(storeUrl);
        settings.setMetadataStoreUrl(storeUrl);
        Map<String, Object> overrides = Map.of("bookieAddressResolverEnabled", !proxied);
        client = new BookKeeperClientFactoryImpl()
                .create(settings, store, EVENT_LOOP, Optional.empty(), overrides)
                .get();
        ManagedLedgerFactoryConfig uncached = new ManagedLedgerFactoryConfig();
        uncached.setMaxCacheSize(0); // so that every message is read from a bookie
        uncached.setCacheEvictionIntervalMs(1000);
        factory = new ManagedLedgerFactoryImpl(store, client, uncached);
    }

    ManagedLedger open(String topic) throws Exception {
        ManagedLedgerConfig config = new ManagedLedgerConfig()
                .setEnsembleSize(settings.getManagedLedgerDefaultEnsembleSize())
                .setWriteQuorumSize(settings.getManagedLedgerDefaultWriteQuorum())
                .setAckQuorumSize(settings.getManagedLedgerDefaultAckQuorum())
                .setMetadataEnsembleSize(settings.getManagedLedgerDefaultEnsembleSize())
                .setMetadataWriteQuorumSize(settings.getManagedLedgerDefaultWriteQuorum())
                .setMetadataAckQuorumSize(settings.getManagedLedgerDefaultAckQuorum())
                .setAddEntryTimeoutSeconds(settings.getManagedLedgerAddEntryTimeoutSeconds())
                .setReadEntryTimeoutSeconds(settings.getManagedLedgerReadEntryTimeoutSeconds())
                .setRetentionTime(-1, TimeUnit.SECONDS) // trimming would hide a rewound subscription
                .setRetentionSizeInMB(-1);
        return factory.open(topic, config);
    }

    void close() throws Exception {
        // Closing a topic fails if another broker has taken it over.
        factory.shutdownAsync().exceptionally(fenced -> null).get();
        client.close();
        store.close();
    }
}
