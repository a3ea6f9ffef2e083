import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.BiFunction;
import java.util.stream.LongStream;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.client.RackawareEnsemblePlacementPolicy;
import org.apache.bookkeeper.client.api.BKException;
import org.apache.bookkeeper.client.api.DigestType;
import org.apache.bookkeeper.client.api.LedgerEntries;
import org.apache.bookkeeper.client.api.ReadHandle;
import org.apache.bookkeeper.client.api.WriteHandle;
import org.apache.bookkeeper.net.BookieId;

/** Producers and consumers of many ledgers on one bookie. They count failures, and continue after them. */
public final class Traffic {
    private final BookKeeper client;

    Traffic(BookKeeper client) {
        this.client = client;
    }

    /** Keeps writers off the target of a re-replication, where an ensemble change would hide a timeout. */
    public static final class WithoutSpare extends RackawareEnsemblePlacementPolicy {
        @Override
        public Set<BookieId> onClusterChanged(Set<BookieId> writable, Set<BookieId> readOnly) {
            Set<BookieId> others = new HashSet<>(writable);
            others.remove(BookieId.parse("spare"));
            return super.onClusterChanged(others, readOnly);
        }
    }

    /**
     * {ledgers, size, seconds, outstanding, rate}: adds to each new ledger in turn. With a rate, every add is sent,
     * and its latency starts when it is due. Without one, the first failure ends the load.
     */
    Map<String, Object> produce(JsonNode arguments, Runnable measuring) throws Exception {
        List<LedgerHandle> handles = create(arguments.get("ledgers").asInt());
        byte[] payload = new byte[arguments.get("size").asInt()];
        new Random(1).nextBytes(payload);
        double seconds = arguments.get("seconds").asDouble();
        double rate = arguments.path("rate").asDouble(0);
        int outstanding = arguments.get("outstanding").asInt();
        Semaphore window = new Semaphore(outstanding);
        Latencies latencies = new Latencies();
        AtomicLong failures = new AtomicLong();
        // A bookie's first add of a ledger costs more than a steady one, so these have their own figure.
        long opened = System.nanoTime();
        handles.stream().map(each -> each.appendAsync(payload)).toList().forEach(CompletableFuture::join);
        double firstAddsMs = 1000 * Writes.secondsSince(opened);
        measuring.run();
        long began = System.nanoTime();
        long sent = 0;
        while (rate > 0 ? sent < rate * seconds : Writes.secondsSince(began) < seconds && failures.get() == 0) {
            window.acquire();
            long due = rate > 0 ? began + (long) (sent * 1e9 / rate) : System.nanoTime();
            while (due - System.nanoTime() > 0) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            handles.get((int) (sent++ % handles.size())).asyncAddEntry(payload, (code, handle, entryId, context) -> {
                if (code == BKException.Code.OK) {
                    latencies.record(System.nanoTime() - due);
                } else {
                    failures.incrementAndGet();
                }
                window.release();
            }, null);
        }
        window.acquire(outstanding);
        Map<String, Object> result = latencies.figures("");
        result.put("first_adds_ms", firstAddsMs);
        result.put("first_bytes", handles.size() * (long) payload.length);
        result.put("add_seconds", Writes.secondsSince(began));
        result.put("adds", latencies.count());
        result.put("added_bytes", latencies.count() * payload.length);
        result.put("failed_adds", failures.get());
        result.put("ledger_ids", handles.stream().map(LedgerHandle::getId).sorted().toList());
        handles.stream().map(LedgerHandle::closeAsync).toList().forEach(CompletableFuture::join);
        return result;
    }

    private List<LedgerHandle> create(int count) {
        List<CompletableFuture<WriteHandle>> created = new ArrayList<>();
        for (int i = 0; i < count; i++) {
            created.add(client.newCreateLedgerOp().withEnsembleSize(1).withWriteQuorumSize(1).withAckQuorumSize(1)
                    .withDigestType(DigestType.CRC32C).withPassword(new byte[0]).execute());
        }
        return created.stream().map(each -> (LedgerHandle) each.join()).toList();
    }

    /**
     * {ledger_ids, readers, batch, seconds}: each reader takes the next ledger and reads it once, with a request for
     * each entry of a batch. An entry that arrives after the time limit does not count.
     */
    Map<String, Object> consume(JsonNode arguments, Runnable measuring) throws Exception {
        Queue<Long> unread = new ConcurrentLinkedQueue<>();
        arguments.get("ledger_ids").forEach(id -> unread.add(id.asLong()));
        int batch = arguments.get("batch").asInt();
        double seconds = arguments.get("seconds").asDouble();
        AtomicLong bytes = new AtomicLong();
        AtomicLong failures = new AtomicLong();
        measuring.run();
        long began = System.nanoTime();
        BiFunction<LedgerEntries, Throwable, Void> count = (entries, error) -> {
            try (entries) {
                if (error != null) {
                    failures.incrementAndGet();
                } else if (Writes.secondsSince(began) < seconds) {
                    entries.forEach(entry -> bytes.addAndGet(entry.getEntryBuffer().readableBytes()));
                }
            }
            return null;
        };
        Callable<Void> reader = () -> {
            for (Long id; Writes.secondsSince(began) < seconds && (id = unread.poll()) != null; ) {
                try (ReadHandle ledger = client.newOpenLedgerOp().withLedgerId(id).withPassword(new byte[0])
                        .withDigestType(DigestType.CRC32C).execute().get()) {
                    long last = ledger.getLastAddConfirmed();
                    for (long first = 0; first <= last && Writes.secondsSince(began) < seconds; first += batch) {
                        LongStream.rangeClosed(first, Math.min(last, first + batch - 1))
                                .mapToObj(entryId -> ledger.readAsync(entryId, entryId).handle(count))
                                .toList().forEach(CompletableFuture::join);
                    }
                }
            }
            return null;
        };
        ExecutorService threads = Executors.newCachedThreadPool();
        try {
            for (Future<Void> each : threads.invokeAll(Collections.nCopies(arguments.get("readers").asInt(), reader))) {
                each.get();
            }
        } finally {
            threads.shutdown();
        }
        return Map.of("bytes", bytes.get(), "failures", failures.get(), "unread", unread,
                "seconds", Math.min(seconds, Writes.secondsSince(began)));
    }
}
