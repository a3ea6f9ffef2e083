import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import org.apache.pulsar.client.admin.PulsarAdmin;
import org.apache.pulsar.client.api.PulsarClient;

/** Does what a test tells it with Pulsar's client: requests and answers are those of interop/java/Driver.java. */
public final class PulsarDriver {
    private static final int PATIENCE_S = 300; // a broker that is killed comes back after its session's end

    private final String service;
    private final PulsarClient client;
    private final PulsarAdmin admin;
    private final Map<String, Load> loads = new HashMap<>();
    private final Map<String, OpenTransactions> transactions = new HashMap<>();

    private PulsarDriver(String service, String web) throws Exception {
        this.service = service;
        client = PulsarClient.builder()
                .serviceUrl(service)
                .enableTransaction(true)
                .operationTimeout(PATIENCE_S, TimeUnit.SECONDS)
                .lookupTimeout(PATIENCE_S, TimeUnit.SECONDS)
                .build();
        admin = PulsarAdmin.builder()
                .serviceHttpUrl(web)
                .readTimeout(PATIENCE_S, TimeUnit.SECONDS)
                .requestTimeout(PATIENCE_S, TimeUnit.SECONDS)
                .build();
    }

    interface Handler<T> {
        T apply(JsonNode request) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        serve(request -> new PulsarDriver(request.get("service").asText(), request.get("web").asText())::run);
    }

    /** Responds to the requests on stdin. The operation "connect" returns the handler of all others. */
    static void serve(Handler<Handler<Object>> connect) throws Exception {
        PrintStream answers = System.out;
        System.setOut(System.err); // loggers write to stdout
        Handler<Object> driver = null;
        ObjectMapper json = new ObjectMapper();
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = lines.readLine(); line != null; line = lines.readLine()) {
            JsonNode request = json.readTree(line);
            Map<String, Object> answer = new LinkedHashMap<>();
            try {
                if (request.get("op").asText().equals("connect")) {
                    driver = connect.apply(request);
                    answer.put("ok", true);
                } else {
                    answer.put("ok", driver.apply(request));
                }
            } catch (Throwable thrown) {
                Throwable cause = thrown;
                while ((cause instanceof ExecutionException || cause instanceof CompletionException)
                        && cause.getCause() != null) {
                    cause = cause.getCause();
                }
                cause.printStackTrace();
                answer.put("error", cause.getClass().getSimpleName());
                answer.put("code", 0);
                answer.put("message", String.valueOf(cause.getMessage()));
            }
            answers.write((json.writeValueAsString(answer) + "\n").getBytes(StandardCharsets.UTF_8));
            answers.flush();
        }
        Runtime.getRuntime().halt(0);
    }

    private Object run(JsonNode request) throws Exception {
        String topic = request.path("topic").asText();
        switch (request.get("op").asText()) {
            case "feature":
                return new Features(client, admin, request.get("namespace").asText())
                        .run(request.get("name").asText());
            case "publish":
                loads.put(topic, new Load(client, request));
                return true;
            case "published":
                return loads.get(topic).acknowledged();
            case "count":
                return loads.remove(topic).count();
            case "begin":
                transactions.put(topic, new OpenTransactions(client, topic));
                return true;
            case "end":
                return transactions.remove(topic).end();
            case "scalable": // by name, because the class is compiled only with Pulsar 5
                return ((Callable<?>) Class.forName("ScalableTopics")
                                .getConstructor(String.class, PulsarAdmin.class, JsonNode.class)
                                .newInstance(service, admin, request))
                        .call();
            default:
                throw new IllegalArgumentException("no operation " + request.get("op"));
        }
    }
}
