import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Collections;
import org.apache.bookkeeper.client.BKException;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.conf.ClientConfiguration;
import org.apache.pulsar.broker.ServiceConfiguration;

/** The Java client with its own defaults, such as protocol v3, but with Pulsar's timeouts. */
final class LedgerClient extends BookKeeper {
    static final DigestType DIGEST = DigestType.CRC32C;
    static final byte[] PASSWORD = {};

    LedgerClient(String uri, boolean proxied) throws Exception {
        super(configuration(uri, proxied));
    }

    private static ClientConfiguration configuration(String uri, boolean proxied) {
        ServiceConfiguration pulsar = new ServiceConfiguration();
        return new ClientConfiguration()
                .setMetadataServiceUri(uri)
                .setZkTimeout((int) pulsar.getMetadataStoreSessionTimeoutMillis())
                .setAddEntryTimeout((int) pulsar.getBookkeeperClientTimeoutInSeconds())
                .setReadEntryTimeout((int) pulsar.getBookkeeperClientTimeoutInSeconds())
                .setBookieAddressResolverEnabled(!proxied);
    }

    /** Creates a ledger on all three bookies, so that the results do not depend on a random placement. */
    LedgerHandle create() throws Exception {
        return createLedger(3, 3, 2, DIGEST, PASSWORD);
    }

    static byte[] payload(long ledgerId, long entryId) {
        return (ledgerId + ":" + entryId).getBytes(StandardCharsets.UTF_8);
    }

    static long append(LedgerHandle ledger) throws Exception {
        return ledger.addEntry(payload(ledger.getId(), ledger.getLastAddPushed() + 1));
    }

    /** Recovers a ledger, and returns how many of its entries up to `lastAcknowledged` are missing or wrong. */
    long countLost(long ledgerId, long lastAcknowledged) throws Exception {
        try (LedgerHandle ledger = openLedger(ledgerId, DIGEST, PASSWORD)) {
            long last = Math.min(lastAcknowledged, ledger.getLastAddConfirmed());
            long intact = last < 0 ? 0 : Collections.list(ledger.readEntries(0, last)).stream()
                    .filter(entry -> Arrays.equals(entry.getEntry(), payload(ledgerId, entry.getEntryId())))
                    .count();
            return lastAcknowledged + 1 - intact;
        } catch (BKException.BKNoSuchEntryException | BKException.BKNoSuchLedgerExistsException denied) {
            return lastAcknowledged + 1;
        }
    }
}
