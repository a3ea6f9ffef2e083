import java.util.HashMap;
import java.util.Map;
import org.apache.bookkeeper.client.LedgerHandle;

/** Adds entries to a ledger, and continues in a new ledger after a failure. */
final class Writer extends Actor {
    private final LedgerClient client;
    private final Tally tally;
    private final String kind;
    private final boolean startsEmpty;
    private final Map<Long, Long> lastAcknowledged = new HashMap<>();
    private LedgerHandle ledger;

    Writer(LedgerClient client, Tally tally, String kind, boolean startsEmpty) {
        this.client = client;
        this.tally = tally;
        this.kind = kind;
        this.startsEmpty = startsEmpty;
    }

    @Override
    void prepare() throws Exception {
        ledger = client.create();
        if (!startsEmpty) {
            add();
        }
    }

    @Override
    void step() throws InterruptedException {
        tally.measure(kind, this::add);
    }

    private void add() throws Exception {
        if (ledger == null) {
            ledger = client.create();
        }
        try {
            lastAcknowledged.put(ledger.getId(), LedgerClient.append(ledger));
        } catch (Exception error) {
            ledger = null;
            throw error;
        }
    }

    @Override
    void verify() throws InterruptedException {
        for (Map.Entry<Long, Long> last : lastAcknowledged.entrySet()) {
            tally.measure("recovery", () -> tally.addLosses(client.countLost(last.getKey(), last.getValue())));
        }
    }
}
