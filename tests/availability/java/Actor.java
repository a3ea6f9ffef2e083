import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

/** A user of the cluster, which runs one operation at a time on its own thread. */
abstract class Actor {
    private static final long INTERVAL_MS = 400;
    private static final long TIMEOUT_S = 240;

    private final ScheduledExecutorService thread = Executors.newSingleThreadScheduledExecutor();
    private final List<Future<?>> tasks = new ArrayList<>();

    /** Creates the ledgers, before any fault. */
    abstract void prepare() throws Exception;

    /** Runs and measures the next operations. */
    abstract void step() throws InterruptedException;

    /** Counts the acknowledged entries that are missing. */
    abstract void verify() throws Exception;

    final void submit(Tally.Operation task) {
        tasks.add(thread.submit(() -> {
            task.run();
            return null;
        }));
    }

    final void keepBusy() {
        thread.scheduleWithFixedDelay(() -> {
            try {
                step();
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
            }
        }, 0, INTERVAL_MS, TimeUnit.MILLISECONDS);
    }

    /** Schedules a last step and the verification, after which the thread ends. */
    final void finish() {
        submit(() -> {
            thread.shutdown();
            step();
            verify();
        });
    }

    /** Waits for the submitted tasks, and throws the first exception among them. */
    final void await() throws Exception {
        for (Future<?> task : tasks) {
            task.get(TIMEOUT_S, TimeUnit.SECONDS);
        }
    }
}
