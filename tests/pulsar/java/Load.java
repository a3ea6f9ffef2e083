import com.fasterxml.jackson.databind.JsonNode;
import java.nio.ByteBuffer;
import java.time.Instant;
import java.util.ArrayList;
import java.util.BitSet;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicReference;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.MessageIdAdv;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.Reader;

/**
 * Publishes to a few topics at a steady rate until it is told to count: then it reads them, and says what became of
 * each acknowledged message: it must be where the broker said. A message begins with its number. Latency counts from
 * when a message was due.
 */
final class Load {
    private static final int PENDING_MAX = 1000;
    private static final int WAIT_S = 300;

    private final PulsarClient client;
    private final int rate; // a second; 0: as fast as it goes
    private final int size;
    private final long measuredFrom; // earlier latencies are left out, because a ledger's first add costs more
    private final List<String> topics = new ArrayList<>();
    private final List<Producer<byte[]>> producers = new ArrayList<>();
    private final Semaphore pending = new Semaphore(PENDING_MAX);
    private final Map<Integer, MessageId> acknowledged = new HashMap<>(); // guarded by itself, as is `took`
    private final List<Long> took = new ArrayList<>();
    private final AtomicInteger failed = new AtomicInteger();
    private final AtomicReference<Throwable> failure = new AtomicReference<>();
    private final Thread thread = new Thread(this::publish, "load");
    private volatile boolean stopped;
    private int sent;
    private double publishing;

    Load(PulsarClient client, JsonNode request) throws Exception {
        this.client = client;
        rate = request.get("rate").asInt();
        size = request.get("size").asInt();
        for (int n = 0; n < request.get("topics").asInt(); n++) {
            String topic = request.get("topic").asText() + "-" + n;
            topics.add(topic);
            client.newConsumer().topic(topic).subscriptionName("keep").subscribe().close(); // else full ledgers go
            producers.add(client.newProducer()
                    .topic(topic)
                    .producerName("load") // by name and number the broker knows a message that comes again
                    .enableBatching(request.get("batches").asBoolean())
                    .maxPendingMessages(PENDING_MAX)
                    .sendTimeout(0, TimeUnit.SECONDS)
                    .create());
        }
        measuredFrom = System.nanoTime() + request.path("lead_ms").asLong() * 1_000_000;
        thread.start();
    }

    int acknowledged() {
        synchronized (acknowledged) {
            return acknowledged.size();
        }
    }

    private void publish() {
        long start = System.nanoTime();
        try {
            for (; !stopped; sent++) {
                long due = rate > 0 ? start + sent * 1_000_000_000L / rate : System.nanoTime();
                long early = due - System.nanoTime();
                if (early > 0) {
                    TimeUnit.NANOSECONDS.sleep(early);
                }
                pending.acquire();
                send(sent, due);
            }
            for (Producer<byte[]> producer : producers) {
                producer.flushAsync();
            }
            pending.acquire(PENDING_MAX);
        } catch (Throwable thrown) {
            failure.set(thrown);
        }
        publishing = (System.nanoTime() - start) / 1e9;
    }

    private void send(int number, long due) {
        byte[] payload = ByteBuffer.allocate(size).putInt(number).array();
        producers.get(number % producers.size()).sendAsync(payload).whenComplete((id, error) -> {
            if (error != null) {
                failed.incrementAndGet();
                failure.compareAndSet(null, error);
            } else {
                synchronized (acknowledged) {
                    acknowledged.put(number, id);
                    if (due - measuredFrom >= 0) {
                        took.add(System.nanoTime() - due);
                    }
                }
            }
            pending.release();
        });
    }

    /** End, and read all that is there. */
    Map<String, Object> count() throws Exception {
        stopped = true;
        thread.join(TimeUnit.SECONDS.toMillis(WAIT_S));
        if (thread.isAlive()) {
            throw new IllegalStateException("messages are not acknowledged after " + WAIT_S + " s: " + failure.get());
        }
        Map<Integer, MessageId> lost = new HashMap<>(acknowledged);
        BitSet seen = new BitSet();
        int again = 0;
        int disorder = 0;
        long before = System.nanoTime();
        double longest = 0; // seconds between two messages; a topic's first one waits for its reader, too
        for (String topic : topics) {
            try (Reader<byte[]> reader =
                    client.newReader().topic(topic).startMessageId(MessageId.earliest).create()) {
                int last = -1;
                while (reader.hasMessageAvailable()) {
                    Message<byte[]> message = reader.readNext(WAIT_S, TimeUnit.SECONDS);
                    if (message == null) {
                        throw new IllegalStateException(topic + " ends after message " + last + ", and has more");
                    }
                    double waited = (System.nanoTime() - before) / 1e9;
                    before = System.nanoTime();
                    longest = Math.max(longest, waited);
                    if (waited > 1) { // at that time the broker's log may say why
                        System.err.println(Instant.now() + ": " + message.getMessageId() + " after " + waited + " s");
                    }
                    int number = ByteBuffer.wrap(message.getData()).getInt();
                    lost.computeIfPresent(number, (n, id) -> isAt(id, message.getMessageId()) ? null : id);
                    again += seen.get(number) ? 1 : 0;
                    disorder += number < last ? 1 : 0;
                    seen.set(number);
                    last = number;
                }
            }
        }
        for (Producer<byte[]> producer : producers) {
            producer.close();
        }
        lost.forEach((number, id) ->
                failure.compareAndSet(null, new IllegalStateException("message " + number + " is not at " + id)));
        return result(lost.size(), again, disorder, longest);
    }

    /** A broker that had the message already does not say where. */
    private static boolean isAt(MessageId told, MessageId found) {
        MessageIdAdv one = (MessageIdAdv) told;
        MessageIdAdv other = (MessageIdAdv) found;
        return one.getLedgerId() < 0
                || one.getLedgerId() == other.getLedgerId() && one.getEntryId() == other.getEntryId();
    }

    private Map<String, Object> result(int lost, int again, int disorder, double longest) {
        long[] sorted = took.stream().mapToLong(Long::longValue).sorted().toArray();
        return Map.of(
                "acknowledged", acknowledged.size(),
                "failed", failed.get(),
                "failure", String.valueOf(failure.get()),
                "lost", lost,
                "again", again,
                "disorder", disorder,
                "publishing_s", publishing,
                "longest_wait_s", longest,
                "p50_ms", quantile(sorted, 0.5),
                "p99_ms", quantile(sorted, 0.99));
    }

    static double quantile(long[] sorted, double share) {
        return sorted.length == 0 ? -1 : sorted[(int) (share * (sorted.length - 1))] / 1e6;
    }
}
