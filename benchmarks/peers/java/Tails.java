import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.client.api.DigestType;
import org.apache.bookkeeper.client.api.LastConfirmedAndEntry;
import org.apache.bookkeeper.client.api.LedgerEntries;
import org.apache.bookkeeper.client.api.LedgerEntry;

/** As `Writes` with a rate, and a reader that follows: the time from when an entry was due to its delivery. */
final class Tails {
    private final BookKeeper client;

    Tails(BookKeeper client) {
        this.client = client;
    }

    Map<String, Object> run(JsonNode arguments, Runnable measuring) throws Exception {
        if (arguments.has("warmup_entries") || arguments.has("warmup_seconds")) {
            follow(arguments, "warmup_entries", "warmup_seconds", () -> { });
        }
        return follow(arguments, "entries", "seconds", measuring);
    }

    private Map<String, Object> follow(JsonNode arguments, String entries, String seconds, Runnable measuring)
            throws Exception {
        LedgerHandle writer = Writes.create(client, arguments);
        LedgerHandle reader = (LedgerHandle) client.newOpenLedgerOp()
                .withLedgerId(writer.getId())
                .withDigestType(DigestType.CRC32C)
                .withPassword(new byte[0])
                .withRecovery(false)
                .execute().get();
        Writes.Pass pass = new Writes.Pass(List.of(writer), arguments, entries, seconds);
        Latencies delivered = new Latencies();
        long pollMs = arguments.path("poll_ms").asLong(2000);
        measuring.run();
        CompletableFuture<Void> following = CompletableFuture.runAsync(() -> deliver(reader, pass, pollMs, delivered));
        long began = System.nanoTime();
        pass.run();
        writer.close();
        following.get(60, TimeUnit.SECONDS);
        double took = Writes.secondsSince(began);
        reader.close();
        client.deleteLedger(writer.getId());
        Map<String, Object> result = new LinkedHashMap<>();
        result.put("entries", delivered.count());
        result.put("seconds", took);
        result.put("deliveries_per_s", delivered.count() / took);
        result.putAll(delivered.figures(""));
        result.putAll(pass.latencies.figures("add_"));
        result.put("entry_bytes", arguments.path("size").asInt(1024));
        result.put("missed", pass.missed);
        result.put("added_entries", pass.latencies.count());
        return result;
    }

    private static void deliver(LedgerHandle reader, Writes.Pass pass, long pollMs, Latencies delivered) {
        long next = 0;
        try {
            while (!pass.hasResponse()) { // before its first add, bookies reject a long poll of the ledger
                Thread.sleep(1);
            }
            while (true) {
                if (next <= reader.getLastAddConfirmed()) {
                    try (LedgerEntries found = reader.readAsync(next, reader.getLastAddConfirmed()).get()) {
                        for (LedgerEntry entry : found) {
                            delivered.record(System.nanoTime() - pass.dueNanos(next++));
                        }
                    }
                } else if (reader.isClosed()) {
                    return;
                } else {
                    try (LastConfirmedAndEntry found =
                            reader.readLastAddConfirmedAndEntryAsync(next, pollMs, false).get()) {
                        if (found.hasEntry()) {
                            delivered.record(System.nanoTime() - pass.dueNanos(next++));
                        }
                    }
                }
            }
        } catch (Exception e) {
            throw new IllegalStateException(e);
        }
    }
}
