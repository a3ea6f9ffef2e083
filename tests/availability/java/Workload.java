import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.stream.Stream;

/** The actors of one row. They get new clients, so that no quarantine or connection outlives a row. */
final class Workload {
    private final Tally tally = new Tally();
    private final LedgerClient client;
    private final Broker owner;
    private final Broker successor;
    private final List<Actor> busy = new ArrayList<>();
    private final List<Actor> idle = new ArrayList<>();
    private final List<Topic> topics = new ArrayList<>();

    /** Prepares the actors. The request has the fields of `Workload` in clusters.py. */
    Workload(JsonNode request) throws Exception {
        boolean proxied = request.get("proxied").asBoolean();
        int messages = request.get("messages").asInt();
        client = new LedgerClient(request.get("uri").asText(), proxied);
        owner = new Broker(request.get("store").asText(), proxied);
        successor = new Broker(request.get("store").asText(), proxied);
        repeat(request.get("busy_writers"), () -> busy.add(new Writer(client, tally, "add", false)));
        repeat(request.get("idle_writers"), () -> idle.add(new Writer(client, tally, "idle add", false)));
        repeat(request.get("empty_writers"), () -> idle.add(new Writer(client, tally, "first add", true)));
        repeat(request.get("readers"), () -> busy.add(new Reader(client, tally)));
        repeat(request.get("busy_topics"), () -> busy.add(newTopic(messages)));
        repeat(request.get("idle_topics"), () -> idle.add(newTopic(messages)));
        repeat(request.get("empty_topics"), () -> idle.add(newTopic(0)));
        actors().forEach(actor -> actor.submit(actor::prepare));
        awaitActors();
    }

    void start() {
        busy.forEach(Actor::keepBusy);
    }

    /** Makes each idle actor take one step. */
    void wake() {
        idle.forEach(actor -> actor.submit(actor::step));
    }

    /** Returns once every topic has a ledger IN_RECOVERY that has not been fenced yet. */
    void beginFailover() throws InterruptedException {
        CountDownLatch suspended = new CountDownLatch(topics.size());
        for (int i = 0; i < topics.size(); i++) {
            Topic topic = topics.get(i);
            boolean atCursor = i % 2 == 0;
            topic.submit(() -> topic.failOver(successor, atCursor, suspended::countDown));
        }
        suspended.await();
    }

    void resumeFailover() {
        successor.store.resume();
    }

    Map<String, Object> progress() {
        return tally.snapshot();
    }

    Map<String, Object> finish() throws Exception {
        actors().forEach(Actor::finish);
        awaitActors();
        successor.close();
        owner.close();
        client.close();
        return tally.snapshot();
    }

    private Topic newTopic(int messages) {
        Topic topic = new Topic(owner, "topic-" + UUID.randomUUID(), tally, messages);
        topics.add(topic);
        return topic;
    }

    private List<Actor> actors() {
        return Stream.concat(busy.stream(), idle.stream()).toList();
    }

    private void awaitActors() throws Exception {
        for (Actor actor : actors()) {
            actor.await();
        }
    }

    private static void repeat(JsonNode count, Runnable action) {
        for (int i = 0; i < count.asInt(); i++) {
            action.run();
        }
    }
}
