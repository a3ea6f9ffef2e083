import com.fasterxml.jackson.databind.JsonNode;
import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.PulsarClient;

/**
 * Publishes at a steady rate with the default timeouts, and checks each message as it is consumed.
 *
 * <p>Message n goes to topic n % topics, and its payload follows from n, so a consumer knows every byte that it must
 * receive next. The first topic has a second subscription, the archive, which keeps all its messages until the
 * operation "read_archive". After a failed send or a wrong message, every operation fails.
 */
public final class SteadyLoad {
    private static final int PAYLOADS = 1_000_003;

    private final String prefix;
    private final int topics;
    private final int rate; // messages per second
    private final int size;
    private final byte[] noise;
    private final PulsarClient consuming;
    private final List<Producer<byte[]>> producers = new ArrayList<>();
    private final List<Consumer<byte[]>> consumers = new ArrayList<>();
    private final List<Long> latencies = new ArrayList<>(); // guarded by this
    private final AtomicLong acknowledged = new AtomicLong();
    private final AtomicLong received = new AtomicLong();
    private final AtomicLong archived = new AtomicLong();
    private final AtomicReference<String> failure = new AtomicReference<>();
    private final Thread publisher = new Thread(this::publish, "publisher");
    private volatile boolean stopped;
    private long sent;

    private SteadyLoad(JsonNode request) throws Exception {
        prefix = request.get("prefix").asText();
        topics = request.get("topics").asInt();
        rate = request.get("rate").asInt();
        size = request.get("size").asInt();
        noise = new byte[PAYLOADS + size];
        new Random(0).nextBytes(noise);
        String service = request.get("service").asText();
        PulsarClient producing = PulsarClient.builder().serviceUrl(service).build();
        consuming = PulsarClient.builder().serviceUrl(service).build();
        consuming.newConsumer().topic(prefix + 0).subscriptionName("archive").subscribe().close();
        for (int topic = 0; topic < topics; topic++) {
            consumers.add(subscribe(topic, "main", received));
            // A wait for the client's buffer counts as latency, which is measured from when a message was due.
            producers.add(producing.newProducer().topic(prefix + topic).blockIfQueueFull(true).create());
        }
        publisher.setUncaughtExceptionHandler((thread, error) -> fail("the publisher has ended: " + error));
        publisher.start();
    }

    public static void main(String[] arguments) throws Exception {
        PulsarDriver.serve(request -> new SteadyLoad(request)::run);
    }

    private Object run(JsonNode request) throws Exception {
        Object result = true;
        switch (request.get("op").asText()) {
            case "pause" -> consumers.forEach(Consumer::pause);
            case "resume" -> consumers.forEach(Consumer::resume);
            case "read_archive" -> subscribe(0, "archive", archived);
            case "latencies" -> result = takeLatencies();
            case "progress" -> result = Map.of(
                    "acknowledged", acknowledged.get(), "received", received.get(), "archived", archived.get());
            case "stop" -> {
                stopped = true;
                publisher.join();
                result = sent;
            }
            default -> throw new IllegalArgumentException("no operation " + request.get("op"));
        }
        if (failure.get() != null) {
            throw new IllegalStateException(failure.get());
        }
        return result;
    }

    private byte[] payload(long number) {
        return ByteBuffer.allocate(size).putLong(number).put(noise, (int) (number % PAYLOADS), size - Long.BYTES).array();
    }

    private void publish() {
        for (long start = System.nanoTime(); !stopped; sent++) {
            long number = sent;
            long due = start + number * 1_000_000_000L / rate;
            while (due - System.nanoTime() > 0) {
                LockSupport.parkNanos(due - System.nanoTime());
            }
            producers.get((int) (number % topics)).sendAsync(payload(number)).whenComplete((id, error) -> {
                if (error == null) {
                    countAcknowledgement(System.nanoTime() - due);
                } else {
                    fail("the send of message " + number + " has failed: " + error);
                }
            });
        }
    }

    private Consumer<byte[]> subscribe(int topic, String name, AtomicLong count) throws Exception {
        AtomicLong next = new AtomicLong(topic);
        return consuming.newConsumer()
                .topic(prefix + topic)
                .subscriptionName(name)
                .messageListener((consumer, message) -> {
                    check(message, next.getAndAdd(topics));
                    count.incrementAndGet();
                    consumer.acknowledgeAsync(message);
                })
                .subscribe();
    }

    private void check(Message<byte[]> message, long expected) {
        byte[] data = message.getData();
        if (!Arrays.equals(data, payload(expected))) {
            long number = data.length == size ? ByteBuffer.wrap(data).getLong() : expected;
            String found = number == expected ? "a corrupt payload" : "message " + number;
            fail(message.getTopicName() + " has " + found + " at " + message.getMessageId() + " instead of message "
                    + expected);
        }
    }

    private void fail(String reason) {
        failure.compareAndSet(null, reason);
    }

    private synchronized void countAcknowledgement(long nanoseconds) {
        latencies.add(nanoseconds);
        acknowledged.incrementAndGet();
    }

    /** Summarizes the acknowledgements since the last call. */
    private Map<String, Object> takeLatencies() {
        List<Long> taken;
        synchronized (this) {
            taken = new ArrayList<>(latencies);
            latencies.clear();
        }
        long[] sorted = taken.stream().mapToLong(Long::longValue).sorted().toArray();
        return Map.of(
                "count", sorted.length,
                "p50_ms", Load.quantile(sorted, 0.5),
                "p99_ms", Load.quantile(sorted, 0.99),
                "max_ms", Load.quantile(sorted, 1));
    }
}
