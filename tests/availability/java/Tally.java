import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;

/** Retries operations until they succeed, and records what their callers observe. */
final class Tally {
    interface Operation {
        void run() throws Exception;
    }

    private static final long RETRY_MS = 500;

    private final Map<String, Integer> completed = new TreeMap<>();
    private final Map<String, Integer> failed = new TreeMap<>();
    private final Map<String, Double> stallSeconds = new TreeMap<>();
    private final Map<String, Integer> errors = new TreeMap<>();
    private final Set<String> rewound = new HashSet<>();
    private long redelivered;
    private long lost;

    /** Runs an operation. It counts as failed only once, so that the count does not depend on an outage's length. */
    void measure(String kind, Operation operation) throws InterruptedException {
        long started = System.nanoTime();
        for (int attempt = 0; ; attempt++) {
            try {
                operation.run();
                break;
            } catch (Exception error) {
                if (attempt == 0) {
                    addFailure(kind, error);
                }
                Thread.sleep(RETRY_MS);
            }
        }
        addCompletion(kind, started);
    }

    synchronized void addCompletion(String kind, long startedNanos) {
        completed.merge(kind, 1, Integer::sum);
        stallSeconds.merge(kind, Math.round((System.nanoTime() - startedNanos) / 1e8) / 10.0, Math::max);
    }

    synchronized void addFailure(String kind, Throwable error) {
        failed.merge(kind, 1, Integer::sum);
        errors.merge(kind + ": " + error.getMessage(), 1, Integer::sum);
    }

    synchronized void addRedelivery(String topic) {
        rewound.add(topic);
        redelivered++;
    }

    synchronized void addLosses(long count) {
        lost += count;
    }

    synchronized Map<String, Object> snapshot() {
        return Map.of(
                "completed", new TreeMap<>(completed),
                "failed", new TreeMap<>(failed),
                "stall_s", new TreeMap<>(stallSeconds),
                "errors", new TreeMap<>(errors),
                "redelivered", redelivered,
                "rewound", rewound.size(),
                "lost", lost);
    }
}
