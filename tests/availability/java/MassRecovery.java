import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import org.apache.bookkeeper.client.api.WriteHandle;

/** Recovers many open 2/2/2 ledgers at once. Every second one is empty. */
final class MassRecovery {
    static Map<String, Object> run(String uri, int count) throws Exception {
        try (LedgerClient writer = new LedgerClient(uri, false);
                LedgerClient successor = new LedgerClient(uri, false)) {
            List<CompletableFuture<WriteHandle>> created = new ArrayList<>();
            for (int i = 0; i < count; i++) {
                created.add(create(writer, i % 2 == 0));
            }
            List<WriteHandle> ledgers = created.stream().map(CompletableFuture::join).toList();
            Tally tally = new Tally();
            long started = System.nanoTime();
            ledgers.stream().map(ledger -> recover(successor, ledger, tally)).toList().forEach(CompletableFuture::join);
            tally.addCompletion("recovery", started);
            return tally.snapshot();
        }
    }

    private static CompletableFuture<WriteHandle> create(LedgerClient client, boolean empty) {
        CompletableFuture<WriteHandle> created = client.newCreateLedgerOp()
                .withEnsembleSize(2)
                .withWriteQuorumSize(2)
                .withAckQuorumSize(2)
                .withPassword(LedgerClient.PASSWORD)
                .execute();
        if (empty) {
            return created;
        }
        return created.thenCompose(
                ledger -> ledger.appendAsync(LedgerClient.payload(ledger.getId(), 0)).thenApply(entryId -> ledger));
    }

    private static CompletableFuture<Void> recover(LedgerClient client, WriteHandle ledger, Tally tally) {
        return client.newOpenLedgerOp()
                .withLedgerId(ledger.getId())
                .withPassword(LedgerClient.PASSWORD)
                .withRecovery(true)
                .execute()
                .thenAccept(closed -> tally.addLosses(ledger.getLastAddConfirmed() - closed.getLastAddConfirmed()))
                .exceptionally(error -> {
                    tally.addFailure("recovery", error);
                    return null;
                });
    }

    private MassRecovery() {}
}
