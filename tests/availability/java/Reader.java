import org.apache.bookkeeper.client.LedgerHandle;

/** Reads the LAC and the entries of an open ledger whose writer is idle. */
final class Reader extends Actor {
    private static final int LAC = 2; // so that each bookie is the first choice for one entry

    private final LedgerClient client;
    private final Tally tally;
    private LedgerHandle ledger;

    Reader(LedgerClient client, Tally tally) {
        this.client = client;
        this.tally = tally;
    }

    @Override
    void prepare() throws Exception {
        LedgerHandle writer = client.create();
        while (writer.getLastAddConfirmed() <= LAC) {
            LedgerClient.append(writer);
        }
        ledger = client.openLedgerNoRecovery(writer.getId(), LedgerClient.DIGEST, LedgerClient.PASSWORD);
    }

    @Override
    void step() throws InterruptedException {
        tally.measure("read", () -> {
            ledger.readLastConfirmed();
            ledger.read(0, LAC).close();
        });
    }

    @Override
    void verify() throws InterruptedException {
        tally.measure("recovery", () -> tally.addLosses(client.countLost(ledger.getId(), LAC + 1)));
    }
}
