import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.net.HttpURLConnection;
import java.net.URI;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;

/**
 * Follows the change feed over server-sent events, and resumes on the next server after a failure. Needs only Java 25.
 *
 * <pre>java examples/FeedEvents.java URL,... PATH [START]</pre>
 *
 * START is now, snapshot, a position or a zxid. Prints the position, the name and the JSON of each event. For HTTPS, set the
 * properties javax.net.ssl.*: see docs/recipes/secured.md.
 */
public class FeedEvents {
    private static String position;

    public static void main(String[] args) throws InterruptedException {
        if (args.length < 2 || args.length > 3) {
            System.err.println("usage: java FeedEvents.java URL,... PATH [START]");
            System.exit(2);
        }
        String[] servers = args[0].split(",");
        String route = "/api/feed?path=" + encode(args[1]) + "&from=" + encode(args.length == 3 ? args[2] : "now");
        // Another server may retain more history, so a refusal is final only once the others have been tried.
        Set<String> refusing = new HashSet<>();
        for (int next = 0; ; next = (next + 1) % servers.length) {
            try {
                var connection = (HttpURLConnection) URI.create(servers[next] + route).toURL().openConnection();
                connection.setConnectTimeout(5_000);
                connection.setReadTimeout(30_000); // An idle stream carries a comment every 10 s.
                if (position != null) {
                    connection.setRequestProperty("Last-Event-ID", position);
                }
                int status = connection.getResponseCode();
                if (status == 200) {
                    refusing.clear();
                    readEvents(connection);
                } else if (status != 429 && status < 500 && !refusing.add(servers[next])) {
                    System.err.println("the server refuses the feed with status " + status + ": " + reason(connection));
                    System.exit(1);
                }
                connection.disconnect();
            } catch (IOException error) {
                System.err.println(servers[next] + ": " + error.getMessage());
            }
            Thread.sleep(200);
        }
    }

    private static String encode(String text) {
        return URLEncoder.encode(text, StandardCharsets.UTF_8).replace("+", "%20");
    }

    private static String reason(HttpURLConnection connection) throws IOException {
        try (var body = connection.getErrorStream()) {
            return body == null ? "" : new String(body.readAllBytes(), StandardCharsets.UTF_8).strip();
        }
    }

    /** An event counts only once its empty line has arrived, so one that the connection cuts short is requested again. */
    private static void readEvents(HttpURLConnection connection) throws IOException {
        try (var lines = new BufferedReader(new InputStreamReader(connection.getInputStream(), StandardCharsets.UTF_8))) {
            Map<String, String> fields = new HashMap<>();
            for (String line; (line = lines.readLine()) != null; ) {
                String[] field = line.split(": ", 2);
                if (field.length == 2) {
                    fields.put(field[0], field[1]);
                } else if (line.isEmpty() && fields.containsKey("event")) {
                    // The nodes of a snapshot have no position.
                    System.out.println(fields.getOrDefault("id", "-") + " " + fields.get("event") + " " + fields.get("data"));
                    position = fields.getOrDefault("id", position);
                    fields.clear();
                }
            }
        }
    }
}
