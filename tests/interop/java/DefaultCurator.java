// `java DefaultCurator.java HOSTS` runs one Curator client with default settings that owns an ephemeral node. For each line of its
// standard input it writes that node, and prints its session id or the failure.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.retry.RetryUntilElapsed;
import org.apache.zookeeper.CreateMode;

public final class DefaultCurator {
    public static void main(String[] arguments) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(arguments[0], new RetryUntilElapsed(20_000, 100));
        client.start();
        String path = client.create().withMode(CreateMode.EPHEMERAL_SEQUENTIAL).forPath("/curator-");
        // After an export, ZooKeeper's first leader lists no servers.
        while (client.getConfig().forEnsemble().length > 0 && client.getCurrentConfig().getAllMembers().isEmpty()) {
            Thread.sleep(10);
        }
        BufferedReader input = new BufferedReader(new InputStreamReader(System.in));
        while (input.readLine() != null) {
            try {
                System.out.printf("0x%x%n", client.setData().forPath(path).getEphemeralOwner());
            } catch (Exception failure) {
                System.out.println("failed: " + failure);
            }
        }
        client.close();
        System.exit(0);
    }
}
