import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Phaser;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.api.DigestType;
import org.apache.bookkeeper.client.api.WriteHandle;

/**
 * The load of tests/support/retention_load.py, from writers that keep their schedule however late the responses are.
 * A writer whose ledger fails continues with a new one, and every add that it misses meanwhile counts as failed.
 */
public final class Retention {
    private static final int WRITERS = 8;
    private static final double[] LIVE_SHARES = {0.2, 0.8}; // of the short-lived and the long-lived ledgers
    private static final long RETRY_NANOS = 100_000_000;

    private final BookKeeper client;
    private final byte[] payload;
    private final long liveBytesMax;
    private final long ledgerEntries;
    private final long intervalNanos;
    private final long began = System.nanoTime();
    private final long warm;
    private final long end;
    private final List<Queue<Ledger>> closed = List.of(new ArrayDeque<>(), new ArrayDeque<>());
    private final AtomicLong[] liveBytes = {new AtomicLong(), new AtomicLong()};
    private final Latencies latencies = new Latencies();
    private final AtomicLong addedBytes = new AtomicLong();
    private final AtomicLong failures = new AtomicLong();
    private final Phaser openLedgers = new Phaser(1);

    private final class Ledger {
        final WriteHandle handle;
        final int topic;
        final AtomicLong bytes = new AtomicLong();
        final AtomicInteger users = new AtomicInteger(1); // the writer, and each add in flight
        volatile boolean hasFailed;

        Ledger(int topic) throws Exception {
            this.topic = topic;
            handle = client.newCreateLedgerOp().withEnsembleSize(1).withWriteQuorumSize(1).withAckQuorumSize(1)
                    .withDigestType(DigestType.CRC32C).withPassword(new byte[0]).execute().get();
            openLedgers.register();
        }

        void add(long due) {
            users.incrementAndGet();
            handle.appendAsync(payload).whenComplete((entryId, error) -> {
                if (error == null) {
                    if (due >= warm) {
                        latencies.record(System.nanoTime() - due);
                    }
                    addedBytes.addAndGet(payload.length);
                    bytes.addAndGet(payload.length);
                    liveBytes[topic].addAndGet(payload.length);
                } else {
                    failures.incrementAndGet();
                    hasFailed = true;
                }
                release();
            });
        }

        void release() {
            if (users.decrementAndGet() == 0) {
                handle.closeAsync().whenComplete((nothing, error) -> {
                    retire(this);
                    openLedgers.arriveAndDeregister();
                });
            }
        }
    }

    private Retention(BookKeeper client, JsonNode arguments) {
        this.client = client;
        payload = new byte[arguments.get("size").asInt()];
        new Random(1).nextBytes(payload);
        liveBytesMax = arguments.get("live_bytes").asLong();
        ledgerEntries = arguments.get("ledger_bytes").asLong() / payload.length;
        intervalNanos = (long) (1e9 * WRITERS * payload.length / arguments.get("bytes_per_s").asDouble());
        end = began + (long) (1e9 * arguments.get("seconds").asDouble());
        warm = began + (end - began) / 10;
    }

    /** {size, bytes_per_s, seconds, ledger_bytes, live_bytes}. The latency of an add starts when it is due. */
    static Map<String, Object> run(BookKeeper client, JsonNode arguments, Runnable measuring) {
        measuring.run();
        Retention load = new Retention(client, arguments);
        IntStream.range(0, WRITERS)
                .mapToObj(number -> CompletableFuture.runAsync(() -> load.write(number), task -> new Thread(task).start()))
                .toList().forEach(CompletableFuture::join);
        load.openLedgers.arriveAndAwaitAdvance();
        Map<String, Object> result = load.latencies.figures("");
        result.put("added_bytes", load.addedBytes.get());
        result.put("failed_adds", load.failures.get());
        return result;
    }

    private void write(int number) {
        Random random = new Random(number);
        long due = began + number * intervalNanos / WRITERS;
        while (due < end) {
            Ledger ledger;
            try {
                ledger = new Ledger(number % 2);
            } catch (Exception error) {
                LockSupport.parkNanos(RETRY_NANOS);
                for (; due < Math.min(end, System.nanoTime()); due += intervalNanos) {
                    failures.incrementAndGet();
                }
                continue;
            }
            long left = (long) (ledgerEntries * (0.5 + random.nextDouble()));
            for (; left > 0 && due < end && !ledger.hasFailed; left--, due += intervalNanos) {
                while (due > System.nanoTime()) {
                    LockSupport.parkNanos(due - System.nanoTime());
                }
                ledger.add(due);
            }
            ledger.release();
        }
    }

    /** Deletes the oldest ledgers of the topic that exceeds its share most, until the live data fits. */
    private synchronized void retire(Ledger ledger) {
        closed.get(ledger.topic).add(ledger);
        while (liveBytes[0].get() + liveBytes[1].get() > liveBytesMax) {
            int topic = liveBytes[0].get() / LIVE_SHARES[0] > liveBytes[1].get() / LIVE_SHARES[1] ? 0 : 1;
            Ledger oldest = closed.get(topic).poll();
            if (oldest == null) {
                return;
            }
            liveBytes[topic].addAndGet(-oldest.bytes.get());
            client.newDeleteLedgerOp().withLedgerId(oldest.handle.getId()).execute();
        }
    }
}
