import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.Map;

/** Runs one workload at a time, with the protocol of interop/java/Driver.java. An exception ends the process. */
public final class AvailabilityDriver {
    private Workload workload;

    public static void main(String[] arguments) throws Exception {
        PrintStream responses = System.out;
        System.setOut(System.err); // loggers write to stdout
        AvailabilityDriver driver = new AvailabilityDriver();
        ObjectMapper json = new ObjectMapper();
        BufferedReader lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try {
            for (String line = lines.readLine(); line != null; line = lines.readLine()) {
                responses.println(json.writeValueAsString(Map.of("ok", driver.run(json.readTree(line)))));
            }
        } catch (Throwable thrown) {
            thrown.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
        Runtime.getRuntime().halt(0);
    }

    private Object run(JsonNode request) throws Exception {
        switch (request.get("op").asText()) {
            case "prepare" -> workload = new Workload(request);
            case "start" -> workload.start();
            case "wake" -> workload.wake();
            case "begin_failover" -> workload.beginFailover();
            case "resume_failover" -> workload.resumeFailover();
            case "progress" -> {
                return workload.progress();
            }
            case "finish" -> {
                return workload.finish();
            }
            case "mass_recovery" -> {
                return MassRecovery.run(request.get("uri").asText(), request.get("ledgers").asInt());
            }
            default -> throw new IllegalArgumentException("no operation " + request.get("op"));
        }
        return true;
    }
}
