import com.fasterxml.jackson.databind.JsonNode;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.atomic.LongAdder;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.client.api.DigestType;
import org.apache.bookkeeper.client.api.LedgerEntries;
import org.apache.bookkeeper.client.api.LedgerEntry;

/**
 * {ledger_id, entries | seconds, outstanding, batch, random, seed, batch_reads}: reads a ledger in order and in
 * batches, starting over at its end, or single entries at random. `batch_reads` uses the batch request of v2.
 */
final class Reads {
    private final BookKeeper client;

    Reads(BookKeeper client) {
        this.client = client;
    }

    Map<String, Object> run(JsonNode arguments, Runnable measuring) throws Exception {
        try (LedgerHandle handle = (LedgerHandle) client.newOpenLedgerOp()
                .withLedgerId(arguments.get("ledger_id").asLong())
                .withDigestType(DigestType.CRC32C)
                .withPassword(new byte[0])
                .withRecovery(false)
                .execute().get()) {
            if (arguments.has("warmup_entries")) {
                new Pass(handle, arguments, arguments.get("warmup_entries").asLong()).run();
            }
            measuring.run();
            Pass pass = new Pass(handle, arguments, arguments.path("entries").asLong(Long.MAX_VALUE));
            return pass.run();
        }
    }

    private static final class Pass {
        private final Latencies latencies = new Latencies();
        private final LongAdder bytes = new LongAdder();
        private final LedgerHandle handle;
        private final long entries;
        private final double seconds;
        private final long seed;
        private final int outstanding;
        private final int batch;
        private final boolean atRandom;
        private final boolean batchReads;
        private final Semaphore room;
        private final AtomicReference<Throwable> failure = new AtomicReference<>();

        Pass(LedgerHandle handle, JsonNode arguments, long entries) {
            this.handle = handle;
            this.entries = entries;
            this.seconds = arguments.path("seconds").asDouble(Double.POSITIVE_INFINITY);
            this.seed = arguments.path("seed").asLong(1);
            this.outstanding = arguments.path("outstanding").asInt(1000);
            this.batch = arguments.path("batch").asInt(Math.max(1, outstanding / 10));
            this.atRandom = arguments.path("random").asBoolean();
            this.batchReads = arguments.path("batch_reads").asBoolean();
            this.room = new Semaphore(outstanding);
        }

        Map<String, Object> run() throws Exception {
            Random random = new Random(seed);
            long available = handle.getLastAddConfirmed() + 1;
            long began = System.nanoTime();
            for (long sent = 0; sent < entries && Writes.secondsSince(began) < seconds && failure.get() == null; ) {
                long first = atRandom ? (long) (random.nextDouble() * available) : sent % available;
                int count = atRandom ? 1 : (int) Math.min(batch, Math.min(entries - sent, available - first));
                room.acquire(count);
                long from = System.nanoTime();
                read(first, count).whenComplete((nothing, thrown) -> {
                    if (thrown != null) {
                        failure.compareAndSet(null, thrown);
                    } else {
                        long took = System.nanoTime() - from;
                        for (int i = 0; i < count; i++) {
                            latencies.record(took);
                        }
                    }
                    room.release(count);
                });
                sent += count;
            }
            room.acquire(outstanding);
            double took = Writes.secondsSince(began);
            if (failure.get() != null) {
                throw new Exception(failure.get());
            }
            Map<String, Object> result = new LinkedHashMap<>();
            result.put("entries", latencies.count());
            result.put("seconds", took);
            result.put("reads_per_s", latencies.count() / took);
            result.put("mb_per_s", bytes.sum() / took / 1e6);
            result.putAll(latencies.figures(""));
            result.put("entry_bytes", bytes.sum() / Math.max(1, latencies.count()));
            result.put("payload_bytes", bytes.sum());
            return result;
        }

        private CompletableFuture<Void> read(long first, int count) {
            if (!batchReads || count == 1) {
                return handle.readAsync(first, first + count - 1).thenAccept(found -> taken(found, first));
            }
            // an answer may hold fewer entries than asked for
            return handle.batchReadAsync(first, count, 5 << 20).thenCompose(found -> {
                int taken = taken(found, first);
                return taken >= count
                        ? CompletableFuture.<Void>completedFuture(null) : read(first + taken, count - taken);
            });
        }

        private int taken(LedgerEntries found, long first) {
            int taken = 0;
            try (found) {
                for (LedgerEntry entry : found) {
                    if (entry.getEntryId() != first + taken) {
                        throw new IllegalStateException("entry " + entry.getEntryId() + ", not " + (first + taken));
                    }
                    bytes.add(entry.getEntryBuffer().readableBytes());
                    taken++;
                }
            }
            if (taken == 0) {
                throw new IllegalStateException("no entry at " + first);
            }
            return taken;
        }
    }
}
