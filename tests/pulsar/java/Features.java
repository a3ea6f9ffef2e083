import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.LongRunningProcessStatus.Status;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.BatcherBuilder;
import org.apache.pulsar.client.api.Consumer;
import org.apache.pulsar.client.api.Message;
import org.apache.pulsar.client.api.MessageId;
import org.apache.pulsar.client.api.Producer;
import org.apache.pulsar.client.api.ProducerBuilder;
import org.apache.pulsar.client.api.PulsarClient;
import org.apache.pulsar.client.api.PulsarClientException.IncompatibleSchemaException;
import org.apache.pulsar.client.api.Reader;
import org.apache.pulsar.client.api.Schema;
import org.apache.pulsar.client.api.SubscriptionType;
import org.apache.pulsar.client.api.transaction.Transaction;

/** What applications do with a broker. Each feature has topics of its own, and says what it did. */
final class Features {
    private static final int WAIT_S = 120;

    private final PulsarClient client;
    private final PulsarAdmin admin;
    private final String namespace;

    Features(PulsarClient client, PulsarAdmin admin, String namespace) {
        this.client = client;
        this.admin = admin;
        this.namespace = "persistent://" + namespace + "/";
    }

    String run(String name) throws Exception {
        switch (name) {
            case "batches":
                return roundTrip(name, 1024, 5000, true);
            case "singles":
                return roundTrip(name, 1024, 1000, false);
            case "largest":
                return roundTrip(name, (5 << 20) - 256, 3, false);
            case "chunks":
                return roundTrip(name, 12 << 20, 2, false);
            case "partitions":
                return partitions(namespace + name);
            case "schemas":
                return schemas(namespace + name);
            case "transactions":
                return transactions(namespace + name);
            case "compaction":
                return compaction(namespace + name);
            case "seek":
                return seek(namespace + name);
            case "delayed":
                return delayed(namespace + name);
            case "rollover":
                return rollover(name);
            case "idle":
                return idle(name);
            default:
                throw new IllegalArgumentException("no feature " + name);
        }
    }

    private static byte[] payload(int number, int size) {
        byte[] bytes = new byte[size];
        new Random(number).nextBytes(bytes);
        return bytes;
    }

    private static void check(boolean holds, String what) {
        if (!holds) {
            throw new AssertionError(what);
        }
    }

    private static <T> Message<T> next(Consumer<T> consumer, String what) throws Exception {
        Message<T> message = consumer.receive(WAIT_S, TimeUnit.SECONDS);
        check(message != null, what + " does not come");
        return message;
    }

    private <T> ProducerBuilder<T> producer(Schema<T> schema, String topic) {
        return client.newProducer(schema).topic(topic).sendTimeout(0, TimeUnit.SECONDS).blockIfQueueFull(true);
    }

    private <T> Consumer<T> consumer(Schema<T> schema, String topic, SubscriptionType type) throws Exception {
        return client.newConsumer(schema).topic(topic).subscriptionName("s").subscriptionType(type).subscribe();
    }

    private static <T> void all(List<CompletableFuture<T>> futures) throws Exception {
        CompletableFuture.allOf(futures.toArray(new CompletableFuture<?>[0])).get(WAIT_S, TimeUnit.SECONDS);
    }

    /** What comes is what was sent, in order. A message above the largest size goes in chunks. */
    private String roundTrip(String name, int size, int count, boolean batches) throws Exception {
        boolean large = size > 100_000;
        try (Consumer<byte[]> consumer = client.newConsumer()
                        .topic(namespace + name)
                        .subscriptionName("s")
                        .receiverQueueSize(large ? 8 : 1000)
                        .subscribe();
                Producer<byte[]> producer = producer(Schema.BYTES, namespace + name)
                        .enableBatching(batches)
                        .enableChunking(size > 5 << 20)
                        .maxPendingMessages(large ? 8 : 1000)
                        .create()) {
            List<CompletableFuture<MessageId>> sent = new ArrayList<>();
            for (int n = 0; n < count; n++) {
                sent.add(producer.sendAsync(payload(n, size)));
            }
            all(sent);
            for (int n = 0; n < count; n++) {
                Message<byte[]> message = next(consumer, "message " + n);
                check(Arrays.equals(message.getData(), payload(n, size)), "message " + n + " differs");
                consumer.acknowledge(message);
            }
        }
        return count + " messages of " + size + " bytes";
    }

    /** Two consumers share the keys: each has its own, in order. */
    private String partitions(String topic) throws Exception {
        int count = 2000;
        int keys = 50;
        admin.topics().createPartitionedTopic(topic, 4);
        Map<String, Integer> newest = new HashMap<>();
        try (Consumer<Integer> one = consumer(Schema.INT32, topic, SubscriptionType.Key_Shared);
                Consumer<Integer> other = consumer(Schema.INT32, topic, SubscriptionType.Key_Shared);
                Producer<Integer> producer =
                        producer(Schema.INT32, topic).batcherBuilder(BatcherBuilder.KEY_BASED).create()) {
            List<CompletableFuture<MessageId>> sent = new ArrayList<>();
            for (int n = 0; n < count; n++) {
                sent.add(producer.newMessage().key("k" + n % keys).value(n).sendAsync());
            }
            all(sent);
            long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_S);
            for (int received = 0; received < count; ) {
                check(System.nanoTime() < deadline, received + " of " + count + " messages came");
                for (Consumer<Integer> each : List.of(one, other)) {
                    Message<Integer> message = each.receive(20, TimeUnit.MILLISECONDS);
                    if (message != null) {
                        Integer before = newest.put(message.getKey(), message.getValue());
                        int expected = before == null ? message.getValue() % keys : before + keys;
                        check(message.getValue() == expected, message.getKey() + ": " + message.getValue() + " after " + before);
                        each.acknowledge(message);
                        received++;
                    }
                }
            }
        }
        return count + " messages on 4 partitions, by key to 2 consumers";
    }

    public static final class One {
        public String name;
    }

    public static final class Two {
        public String name;
        public Integer size; // may be null, so both versions read each other
    }

    private String schemas(String topic) throws Exception {
        try (Producer<One> producer = producer(Schema.JSON(One.class), topic).create()) {
            producer.send(new One());
        }
        try (Producer<Two> producer = producer(Schema.JSON(Two.class), topic).create()) {
            producer.send(new Two());
        }
        int versions = admin.schemas().getAllSchemas(topic).size();
        check(versions == 2, versions + " versions are stored, not 2");
        try {
            producer(Schema.INT64, topic).create().close();
        } catch (IncompatibleSchemaException expected) {
            return "2 versions are stored, one that does not fit is refused";
        }
        throw new AssertionError("a schema that does not fit is stored");
    }

    /** From one topic to another: what is committed comes once, what is aborted never. */
    private String transactions(String topic) throws Exception {
        int count = 20;
        try (Consumer<Integer> input = consumer(Schema.INT32, topic, SubscriptionType.Exclusive);
                Consumer<Integer> output = consumer(Schema.INT32, topic + "-output", SubscriptionType.Exclusive);
                Producer<Integer> first = producer(Schema.INT32, topic).create();
                Producer<Integer> second = producer(Schema.INT32, topic + "-output").create()) {
            for (int n = 0; n < count; n++) {
                first.send(n);
            }
            for (int n = 0; n < count; n++) {
                Transaction transaction = client.newTransaction()
                        .withTransactionTimeout(10, TimeUnit.MINUTES)
                        .build()
                        .get(WAIT_S, TimeUnit.SECONDS);
                Message<Integer> message = next(input, "message " + n);
                second.newMessage(transaction).value(message.getValue()).send();
                input.acknowledgeAsync(message.getMessageId(), transaction).get(WAIT_S, TimeUnit.SECONDS);
                (n % 2 == 0 ? transaction.commit() : transaction.abort()).get(WAIT_S, TimeUnit.SECONDS);
            }
            second.send(-1);
            for (int n = 0; n <= count; n += 2) {
                int value = next(output, "committed message " + n).getValue();
                check(value == (n == count ? -1 : n), value + " came instead of " + n);
            }
        }
        return count / 2 + " are committed, " + count / 2 + " aborted";
    }

    private String compaction(String topic) throws Exception {
        int count = 2000;
        int keys = 50;
        try (Producer<Integer> producer = producer(Schema.INT32, topic).create()) {
            List<CompletableFuture<MessageId>> sent = new ArrayList<>();
            for (int n = 0; n < count; n++) {
                sent.add(producer.newMessage().key("k" + n % keys).value(n).sendAsync());
            }
            all(sent);
            compact(topic, () -> producer.newMessage().key("k" + (count - 1) % keys).value(count - 1).send());
        }
        Map<String, Integer> left = new HashMap<>();
        int read = 0;
        try (Reader<Integer> reader = client.newReader(Schema.INT32)
                .topic(topic)
                .startMessageId(MessageId.earliest)
                .readCompacted(true)
                .create()) {
            for (; reader.hasMessageAvailable(); read++) {
                Message<Integer> message = reader.readNext(WAIT_S, TimeUnit.SECONDS);
                check(message != null, "message " + read + " does not come");
                left.put(message.getKey(), message.getValue());
            }
        }
        for (int n = count - keys; n < count; n++) {
            check(Integer.valueOf(n).equals(left.get("k" + n % keys)), "k" + n % keys + " is " + left.get("k" + n % keys));
        }
        check(read == keys, read + " messages are left of " + keys + " keys");
        return count + " messages became " + read;
    }

    /** `again` sends a message that changes nothing. */
    private void compact(String topic, Callable<MessageId> again) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_S);
        admin.topics().triggerCompaction(topic);
        for (; ; Thread.sleep(50)) {
            Status status = admin.topics().compactionStatus(topic).status;
            if (status == Status.SUCCESS) {
                if (admin.topics().getInternalStats(topic).compactedLedger.ledgerId >= 0) {
                    return;
                }
                again.call(); // to the broker a topic may look empty that got its messages while it was loaded
                admin.topics().triggerCompaction(topic);
            }
            check(status != Status.ERROR, admin.topics().compactionStatus(topic).lastError);
            if (System.nanoTime() >= deadline) {
                throw new AssertionError("the compaction does not end: " + status + ", " + compactionState(topic));
            }
        }
    }

    /** Shows whether the broker's compactor waits for a bookie, which is the case if a read is pending. */
    private String compactionState(String topic) throws Exception {
        var stats = admin.topics().getInternalStats(topic);
        var cursor = stats.cursors.get("__compaction");
        if (cursor == null) {
            return "no cursor";
        }
        var consumers = admin.topics().getStats(topic).getSubscriptions().get("__compaction").getConsumers();
        return cursor.pendingReadOps + " pending reads at " + cursor.readPosition + " of " + stats.lastConfirmedEntry
                + ", permits " + consumers.stream().map(each -> each.getAvailablePermits()).toList();
    }

    /** The acknowledgements are confirmed first, because late ones would move the cursor forward again. */
    private String seek(String topic) throws Exception {
        int count = 900; // fewer than a ledger holds, so that the broker cannot delete them
        try (Consumer<Integer> consumer = client.newConsumer(Schema.INT32)
                        .topic(topic)
                        .subscriptionName("s")
                        .isAckReceiptEnabled(true)
                        .subscribe();
                Producer<Integer> producer = producer(Schema.INT32, topic).enableBatching(false).create()) {
            List<CompletableFuture<MessageId>> sent = new ArrayList<>();
            for (int n = 0; n < count; n++) {
                sent.add(producer.sendAsync(n));
            }
            all(sent);
            List<CompletableFuture<Void>> acknowledged = new ArrayList<>();
            for (int n = 0; n < count; n++) {
                acknowledged.add(consumer.acknowledgeAsync(next(consumer, "message " + n)));
            }
            all(acknowledged);
            consumer.seek(sent.get(count / 2).get());
            int first = next(consumer, "a message after the seek").getValue();
            check(first == count / 2 || first == count / 2 + 1, first + " came after the seek to " + count / 2);
            for (int n = first + 1; n < count; n++) {
                int value = next(consumer, "message " + n + " after the seek").getValue();
                check(value == n, value + " came instead of " + n);
            }
        }
        return "from " + count + " back to " + count / 2;
    }

    /** None comes before its time; the index of so many goes to ledgers of its own. */
    private String delayed(String topic) throws Exception {
        int count = 3000;
        int tick = 1000; // the broker's: it may be early by one
        Set<MessageId> seen = new HashSet<>();
        try (Consumer<Long> consumer = consumer(Schema.INT64, topic, SubscriptionType.Shared);
                Producer<Long> producer = producer(Schema.INT64, topic).enableBatching(false).create()) {
            List<CompletableFuture<MessageId>> sent = new ArrayList<>();
            for (int n = 0; n < count; n++) {
                long due = System.currentTimeMillis() + 5_000 + n % 5 * 1_000;
                sent.add(producer.newMessage().value(due).deliverAt(due).sendAsync());
            }
            all(sent);
            while (seen.size() < count) {
                Message<Long> message = next(consumer, "a message after " + seen.size());
                long early = message.getValue() - System.currentTimeMillis();
                check(early <= tick, "a message came " + early + " ms early");
                consumer.acknowledge(message);
                seen.add(message.getMessageId());
            }
        }
        return count + " messages, none early";
    }

    /** A full ledger is followed by another one, and deleted when all is acknowledged. */
    private String rollover(String name) throws Exception {
        roundTrip(name, 1024, 1500, false);
        long first = ledgers(name).get(0);
        for (int n = 0; n < 3; n++) {
            roundTrip(name, 1024, 1500, false);
        }
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(WAIT_S);
        for (; ledgers(name).contains(first); Thread.sleep(50)) {
            check(System.nanoTime() < deadline, "ledger " + first + " is still there, of " + ledgers(name));
            admin.topics().trimTopic(namespace + name);
        }
        return "6000 messages, and ledger " + first + " is deleted";
    }

    /** Unloading stores the position in the cursor's node. Pulsar 5 adds the time since which it is idle. */
    private String idle(String name) throws Exception {
        roundTrip(name, 16, 5, false);
        admin.topics().unload(namespace + name);
        return "a subscription without consumers is unloaded";
    }

    private List<Long> ledgers(String name) throws Exception {
        List<Long> ids = new ArrayList<>();
        admin.topics().getInternalStats(namespace + name).ledgers.forEach(ledger -> ids.add(ledger.ledgerId));
        return ids;
    }
}
