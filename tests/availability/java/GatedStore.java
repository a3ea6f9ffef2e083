import java.util.EnumSet;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.bookkeeper.util.StringUtils;
import org.apache.pulsar.metadata.api.MetadataStoreConfig;
import org.apache.pulsar.metadata.api.MetadataStoreException;
import org.apache.pulsar.metadata.api.Stat;
import org.apache.pulsar.metadata.api.extended.CreateOption;
import org.apache.pulsar.metadata.impl.ZKMetadataStore;

/** A metadata store that can suspend recoveries, so that a fault begins at the same step in every run. */
final class GatedStore extends ZKMetadataStore {
    private final Map<String, Runnable> gated = new ConcurrentHashMap<>();
    private final CompletableFuture<Void> resumed = new CompletableFuture<>();

    GatedStore(String url) throws MetadataStoreException {
        super(url, MetadataStoreConfig.builder().build(), true);
    }

    /** Withholds the response to the ledger's next update, which sets it to IN_RECOVERY, until `resume`. */
    void suspendRecovery(long ledgerId, Runnable onSuspended) {
        gated.put("/ledgers" + StringUtils.getHybridHierarchicalLedgerPath(ledgerId), onSuspended);
    }

    void resume() {
        resumed.complete(null);
    }

    @Override
    public CompletableFuture<Stat> storePut(
            String path, byte[] data, Optional<Long> version, EnumSet<CreateOption> options) {
        CompletableFuture<Stat> stored = super.storePut(path, data, version, options);
        Runnable onSuspended = gated.remove(path);
        if (onSuspended == null) {
            return stored;
        }
        stored.thenRun(onSuspended);
        return resumed.thenCompose(ignored -> stored);
    }
}
