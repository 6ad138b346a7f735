import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.Map;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.leader.LeaderLatchListener;
import org.apache.curator.retry.RetryForever;

/**
 * Runs one LeaderLatch for each input line "NAME HOSTS PATH TIMEOUT_MS READ_EVERY_MS", until a line "NAME". Prints
 * "latch NAME true|false NANOSECONDS" when its leadership changes. With READ_EVERY_MS at 0 the client is idle.
 */
public class LatchHolders {
    public static void main(String[] args) throws Exception {
        Map<String, CuratorFramework> clients = new HashMap<>();
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split(" ");
            if (words.length == 1) {
                clients.remove(words[0]).close();
            } else {
                CuratorFramework client = contend(words[0], words[1], words[2], Integer.parseInt(words[3]));
                clients.put(words[0], client);
                int everyMs = Integer.parseInt(words[4]);
                if (everyMs > 0) {
                    new Thread(() -> keepReading(client, everyMs)).start();
                }
            }
        }
        System.exit(0);
    }

    static void keepReading(CuratorFramework client, int everyMs) {
        try {
            while (true) {
                client.checkExists().forPath("/");
                Thread.sleep(everyMs);
            }
        } catch (Exception closed) {
            // Requests are retried until the client is closed.
        }
    }

    static CuratorFramework contend(String name, String hosts, String path, int timeoutMs) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.builder().connectString(hosts).ensembleTracker(false)
            .sessionTimeoutMs(timeoutMs).connectionTimeoutMs(timeoutMs).retryPolicy(new RetryForever(200)).build();
        client.start();

        LeaderLatch latch = new LeaderLatch(client, path);
        latch.addListener(new LeaderLatchListener() {
            public void isLeader() {
                System.out.println("latch " + name + " true " + System.nanoTime());
            }

            public void notLeader() {
                System.out.println("latch " + name + " false " + System.nanoTime());
            }
        });
        latch.start();
        return client;
    }
}
