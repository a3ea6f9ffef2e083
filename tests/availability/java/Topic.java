import java.nio.ByteBuffer;
import java.util.HashSet;
import java.util.Set;
import org.apache.bookkeeper.mledger.Entry;
import org.apache.bookkeeper.mledger.ManagedLedger;
import org.apache.bookkeeper.mledger.ManagedLedgerException;
import org.apache.bookkeeper.mledger.Position;
import org.apache.bookkeeper.mledger.PositionFactory;
import org.apache.bookkeeper.mledger.impl.ManagedCursorImpl;

/** A managed ledger with one producer and one subscription. */
final class Topic extends Actor {
    private final String name;
    private final Tally tally;
    private final int initialMessages;
    private final Set<Long> undelivered = new HashSet<>();
    private Broker owner;
    private ManagedLedger ledger;
    private ManagedCursorImpl cursor;
    private long sequence;
    private Position delivered = PositionFactory.EARLIEST;
    private Position acknowledged = PositionFactory.EARLIEST;

    Topic(Broker owner, String name, Tally tally, int initialMessages) {
        this.owner = owner;
        this.name = name;
        this.tally = tally;
        this.initialMessages = initialMessages;
    }

    /** Publishes the initial messages, and acknowledges nine tenths of them. */
    @Override
    void prepare() throws Exception {
        load();
        while (sequence < initialMessages * 9 / 10) {
            publish();
        }
        consume();
        while (sequence < initialMessages) {
            publish();
        }
    }

    @Override
    void step() throws InterruptedException {
        tally.measure("message", () -> {
            try {
                publish();
                consume();
            } catch (ManagedLedgerException error) {
                // As in a broker, writes are enabled again, and a fenced topic is reloaded.
                ledger.readyToCreateNewLedger();
                load();
                throw error;
            }
        });
    }

    /** Loads the topic on `successor`, which suspends the recovery of the cursor's ledger or the data ledger. */
    void failOver(Broker successor, boolean atCursor, Runnable onSuspended) throws InterruptedException {
        boolean hasCursorLedger = cursor.getCursorLedger() >= 0;
        long ledgerId = atCursor && hasCursorLedger ? cursor.getCursorLedger() : ledger.getLedgersInfo().lastKey();
        successor.store.suspendRecovery(ledgerId, onSuspended);
        owner = successor;
        tally.measure(sequence == 0 ? "empty takeover" : "takeover", this::load);
    }

    @Override
    void verify() {
        tally.addLosses(undelivered.size());
    }

    private void load() throws Exception {
        ledger = owner.open(name);
        cursor = (ManagedCursorImpl) ledger.openCursor("subscription");
    }

    private void publish() throws Exception {
        ledger.addEntry(ByteBuffer.allocate(Long.BYTES).putLong(sequence).array());
        undelivered.add(sequence++);
    }

    private void consume() throws Exception {
        while (cursor.hasMoreEntries()) {
            for (Entry entry : cursor.readEntries(100)) {
                delivered = entry.getPosition();
                if (delivered.compareTo(acknowledged) <= 0) {
                    tally.addRedelivery(name);
                }
                undelivered.remove(ByteBuffer.wrap(entry.getDataAndRelease()).getLong());
            }
        }
        if (delivered.compareTo(acknowledged) > 0) {
            cursor.markDelete(delivered);
            acknowledged = delivered;
        }
    }
}
