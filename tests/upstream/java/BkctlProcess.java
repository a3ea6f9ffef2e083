package bkctl.upstream;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.net.UnixDomainSocketAddress;
import java.nio.channels.Channels;
import java.nio.channels.SocketChannel;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.stream.Collectors;
import org.apache.bookkeeper.conf.ServerConfiguration;

/** A bkctl process with the configuration of a test. launcher.py starts it, and describes the protocol. */
public final class BkctlProcess {
    private static final Queue<BkctlProcess> STARTED = new ConcurrentLinkedQueue<>();
    private static final List<String> SYSTEM_PROPERTIES =
            List.of("java.security.auth.login.config", "java.security.krb5.conf");

    private final String kind;
    private final long pid;
    private final CompletableFuture<Void> exit = new CompletableFuture<>();

    /** Starts the process and waits until it is ready. The test's keys override {@code defaults}. */
    public BkctlProcess(String kind, ServerConfiguration conf, Map<String, Object> defaults) throws IOException {
        this.kind = kind;
        Path file = writeConfiguration(conf, defaults);
        SocketChannel channel = SocketChannel.open(UnixDomainSocketAddress.of(System.getProperty("bkctl.launcher")));
        channel.write(StandardCharsets.UTF_8.encode(kind + " " + file + "\n"));
        BufferedReader output = new BufferedReader(new InputStreamReader(Channels.newInputStream(channel)));
        pid = Long.parseLong(output.readLine());
        STARTED.add(this);
        CompletableFuture<String> firstLine = new CompletableFuture<>();
        Thread reader = new Thread(() -> {
            try (output) {
                output.lines().forEach(firstLine::complete);
            } catch (IOException | UncheckedIOException e) {
                e.printStackTrace();
            }
            firstLine.complete("no output");
            exit.complete(null);
        }, "bkctl-" + pid);
        reader.setDaemon(true);
        reader.start();
        if (!firstLine.join().startsWith("ready ")) {
            throw new IOException("bkctl's " + kind + " did not start: " + firstLine.join());
        }
    }

    private static Path writeConfiguration(ServerConfiguration conf, Map<String, Object> defaults)
            throws IOException {
        Map<String, Object> settings = new TreeMap<>(defaults);
        // Apache BookKeeper's defaults
        settings.put("lostBookieRecoveryDelay", 0);
        settings.put("bkctl.tlsRequired", false);
        settings.put("bkctl.refuseStrangers", false);
        SYSTEM_PROPERTIES.forEach(key -> settings.put(key, System.getProperty(key)));
        conf.getKeys().forEachRemaining(key -> settings.put(key, conf.getProperty(key)));
        StringBuilder text = new StringBuilder();
        settings.forEach((key, value) -> {
            if (value instanceof Collection<?> items) {
                value = items.stream().map(String::valueOf).collect(Collectors.joining(","));
            }
            if (value != null) {
                text.append(key).append('=').append(value.toString().replace("\\", "\\\\")).append('\n');
            }
        });
        return Files.writeString(Files.createTempFile("bkctl", ".conf"), text);
    }

    /** Kills what a test has left running, and returns the kinds of all processes that it started. */
    static String killAll() {
        STARTED.forEach(BkctlProcess::kill);
        String kinds = STARTED.stream().map(p -> p.kind).distinct().sorted().collect(Collectors.joining(","));
        STARTED.clear();
        return kinds;
    }

    public boolean isRunning() {
        return !exit.isDone();
    }

    public void stop() {
        signal("TERM");
        exit.join();
    }

    public void kill() {
        signal("KILL");
        exit.join();
    }

    public void signal(String name) {
        if (isRunning()) {
            try {
                new ProcessBuilder("sh", "-c", "kill -" + name + " " + pid).start().onExit().join();
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
        }
    }
}
