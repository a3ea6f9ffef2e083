import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;
import org.apache.bookkeeper.client.BKException;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.client.LedgerHandle;
import org.apache.bookkeeper.client.api.DigestType;

/**
 * {ledgers, size, outstanding, entries | seconds, rate, warmup_entries | warmup_seconds, ensemble, write, ack}:
 * asynchronous adds, to each ledger in turn. With a rate, a time counts from when the entry was due.
 */
final class Writes {
    private final BookKeeper client;

    Writes(BookKeeper client) {
        this.client = client;
    }

    Map<String, Object> run(JsonNode arguments, Runnable measuring) throws Exception {
        List<LedgerHandle> handles = new ArrayList<>();
        for (int i = 0; i < arguments.path("ledgers").asInt(1); i++) {
            handles.add(create(client, arguments));
        }
        long warmed = 0;
        if (arguments.has("warmup_entries") || arguments.has("warmup_seconds")) {
            Pass warmUp = new Pass(handles, arguments, "warmup_entries", "warmup_seconds");
            warmUp.run();
            warmed = warmUp.latencies.count();
        }
        measuring.run();
        Pass pass = new Pass(handles, arguments, "entries", "seconds");
        pass.run();
        Map<String, Object> result = pass.result(arguments, "adds_per_s");
        result.put("warmup_entries", warmed);
        result.put("missed", pass.missed);
        result.put("ledger_ids", handles.stream().map(LedgerHandle::getId).toList());
        for (LedgerHandle handle : handles) {
            handle.close();
        }
        return result;
    }

    static LedgerHandle create(BookKeeper client, JsonNode arguments) throws Exception {
        return (LedgerHandle) client.newCreateLedgerOp()
                .withEnsembleSize(arguments.path("ensemble").asInt(3))
                .withWriteQuorumSize(arguments.path("write").asInt(3))
                .withAckQuorumSize(arguments.path("ack").asInt(2))
                .withDigestType(DigestType.CRC32C)
                .withPassword(new byte[0])
                .execute().get();
    }

    /** Adds until it is enough, all of them acknowledged at the end. */
    static final class Pass {
        final Latencies latencies = new Latencies();
        private final List<LedgerHandle> handles;
        private final long entries;
        private final double seconds;
        private final double rate;
        private final int outstanding;
        private final byte[] payload;
        private final Semaphore room;
        private final AtomicInteger failure = new AtomicInteger();
        private volatile long began;
        private long ended;
        long missed;

        Pass(List<LedgerHandle> handles, JsonNode arguments, String entriesKey, String secondsKey) {
            this.handles = handles;
            this.seconds = arguments.path(secondsKey).asDouble(Double.POSITIVE_INFINITY);
            this.rate = arguments.path("rate").asDouble(0);
            long byRate = rate > 0 && seconds < Double.POSITIVE_INFINITY ? Math.round(rate * seconds) : Long.MAX_VALUE;
            this.entries = arguments.path(entriesKey).asLong(byRate);
            this.outstanding = arguments.path("outstanding").asInt(2000);
            this.room = new Semaphore(outstanding);
            this.payload = new byte[arguments.path("size").asInt(1024)];
            new Random(1).nextBytes(payload);
        }

        boolean hasResponse() {
            return latencies.count() > 0 || failure.get() != 0;
        }

        long dueNanos(long number) {
            return began + (long) (number * 1e9 / rate);
        }

        void run() throws Exception {
            began = System.nanoTime();
            double endSeconds = rate > 0 ? seconds + 0.01 : seconds; // the last ones are due at the very end
            long sent = 0;
            while (sent < entries && secondsSince(began) < endSeconds && failure.get() == 0) {
                if (rate > 0) {
                    long wait = dueNanos(sent) - System.nanoTime();
                    if (wait > 0) {
                        LockSupport.parkNanos(wait);
                        continue;
                    }
                }
                room.acquire();
                if (secondsSince(began) >= endSeconds) {
                    room.release();
                    break;
                }
                long from = rate > 0 ? dueNanos(sent) : System.nanoTime();
                handles.get((int) (sent % handles.size())).asyncAddEntry(payload, this::added, from);
                sent++;
            }
            room.acquire(outstanding);
            ended = System.nanoTime();
            room.release(outstanding);
            missed = rate > 0 ? entries - sent : 0;
            if (failure.get() != 0) {
                throw BKException.create(failure.get());
            }
        }

        private void added(int rc, LedgerHandle handle, long entryId, Object from) {
            if (rc == 0) {
                latencies.record(System.nanoTime() - (Long) from);
            } else {
                failure.compareAndSet(0, rc);
            }
            room.release();
        }

        Map<String, Object> result(JsonNode arguments, String rateKey) {
            double took = (ended - began) / 1e9;
            Map<String, Object> result = new LinkedHashMap<>();
            result.put("entries", latencies.count());
            result.put("seconds", took);
            result.put(rateKey, latencies.count() / took);
            result.put("mb_per_s", latencies.count() * (double) payload.length / took / 1e6);
            result.putAll(latencies.figures(""));
            result.put("entry_bytes", payload.length);
            return result;
        }
    }

    static double secondsSince(long nanos) {
        return (System.nanoTime() - nanos) / 1e9;
    }
}
