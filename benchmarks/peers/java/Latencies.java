import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.atomic.AtomicLongArray;
import java.util.concurrent.atomic.LongAccumulator;
import java.util.concurrent.atomic.LongAdder;

/** Counts of times in buckets, 64 to each power of two: those of bkctl/runtime/histogram.py, for many threads. */
final class Latencies {
    private static final int SUB_BITS = 6;
    private final AtomicLongArray counts = new AtomicLongArray(64 << SUB_BITS);
    private final LongAdder count = new LongAdder();
    private final LongAdder sum = new LongAdder();
    private final LongAccumulator max = new LongAccumulator(Math::max, 0);

    void record(long nanos) {
        long value = Math.max(0, nanos);
        int shift = Math.max(64 - Long.numberOfLeadingZeros(value) - SUB_BITS - 1, 0);
        counts.incrementAndGet((shift << SUB_BITS) + (int) (value >> shift));
        count.increment();
        sum.add(value);
        max.accumulate(value);
    }

    long count() {
        return count.sum();
    }

    private double percentileMs(double percent) {
        double rank = count() * percent / 100;
        long seen = 0;
        for (int bucket = 0; bucket < counts.length(); bucket++) {
            seen += counts.get(bucket);
            if (counts.get(bucket) > 0 && seen >= rank) {
                return millis(Math.min(midpoint(bucket), max.get()));
            }
        }
        return millis(max.get());
    }

    private static long midpoint(int bucket) {
        if (bucket < 2 << SUB_BITS) {
            return bucket;
        }
        int shift = (bucket >> SUB_BITS) - 1;
        return ((long) (bucket - (shift << SUB_BITS)) << shift) + ((1L << shift) >> 1);
    }

    private static double millis(double nanos) {
        return Math.round(nanos / 1e3) / 1e3;
    }

    /** The figures of `bkctl bench`, under the same keys. */
    Map<String, Object> figures(String prefix) {
        Map<String, Object> figures = new LinkedHashMap<>();
        figures.put(prefix + "p50_ms", percentileMs(50));
        figures.put(prefix + "p90_ms", percentileMs(90));
        figures.put(prefix + "p99_ms", percentileMs(99));
        figures.put(prefix + "p999_ms", percentileMs(99.9));
        figures.put(prefix + "max_ms", millis(max.get()));
        figures.put(prefix + "mean_ms", millis(count() == 0 ? 0 : (double) sum.sum() / count()));
        return figures;
    }
}
