import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import org.apache.bookkeeper.client.BookKeeper;
import org.apache.bookkeeper.conf.ClientConfiguration;

/**
 * Puts loads on a cluster with the Java client, as `bkctl bench` does with its own: a JSON object a line on
 * stdin, {"id": N, "op": OPERATION, "client": SETTINGS, ...}, each in a thread of its own. On stdout {"id": N,
 * "event": "measuring"} when the warm-up is over, then {"id": N, "ok": RESULT} or {"id": N, "error": TEXT}.
 *
 * SETTINGS is an object with the client's configuration, which names the cluster. Equal settings share a client.
 */
public final class Load {
    interface Operation {
        Map<String, Object> run(JsonNode arguments, Runnable measuring) throws Exception;
    }

    private static final ObjectMapper JSON = new ObjectMapper();

    public static void main(String[] arguments) throws Exception {
        PrintStream answers = System.out;
        System.setOut(System.err); // loggers write to stdout
        Map<JsonNode, Map<String, Operation>> bySettings = new HashMap<>();
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            JsonNode request = JSON.readTree(line);
            JsonNode settings = request.get("client");
            if (!bySettings.containsKey(settings)) {
                bySettings.put(settings, connect(settings));
            }
            Map<String, Operation> operations = bySettings.get(settings);
            Thread thread = new Thread(() -> answer(operations, request, answers));
            thread.setDaemon(true);
            thread.start();
        }
        Runtime.getRuntime().halt(0);
    }

    private static Map<String, Operation> connect(JsonNode settings) throws Exception {
        ClientConfiguration configuration = new ClientConfiguration();
        settings.fieldNames().forEachRemaining(key -> configuration.setProperty(key, settings.get(key).asText()));
        BookKeeper client = new BookKeeper(configuration);
        return Map.of(
                "write", new Writes(client)::run,
                "read", new Reads(client)::run,
                "tail", new Tails(client)::run,
                "produce", new Traffic(client)::produce,
                "consume", new Traffic(client)::consume,
                "retain", (arguments, measuring) -> Retention.run(client, arguments, measuring));
    }

    private static void answer(Map<String, Operation> operations, JsonNode request, PrintStream answers) {
        ObjectNode answer = JSON.createObjectNode().put("id", request.get("id").asInt());
        try {
            Runnable measuring = () -> print(answers, answer.deepCopy().put("event", "measuring"));
            Map<String, Object> result = operations.get(request.get("op").asText()).run(request, measuring);
            answer.set("ok", JSON.valueToTree(result));
        } catch (Throwable thrown) {
            Throwable cause = thrown;
            while ((cause instanceof ExecutionException || cause instanceof CompletionException)
                    && cause.getCause() != null) {
                cause = cause.getCause();
            }
            answer.put("error", cause.toString());
        }
        print(answers, answer);
    }

    private static synchronized void print(PrintStream answers, ObjectNode answer) {
        byte[] line = (answer + "\n").getBytes(StandardCharsets.UTF_8);
        answers.write(line, 0, line.length);
        answers.flush();
    }

    private Load() {}
}
