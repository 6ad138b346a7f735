// Caches one subtree in several Curator clients: TreeCaches HOSTS PATH CLIENTS.
// Prints the children that each cache holds when it reports INITIALIZED, each later update, and each change of its connection.
// Ends with its standard input.

import java.util.concurrent.CountDownLatch;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.TreeCache;
import org.apache.curator.retry.RetryNTimes;

final class TreeCaches {
    private static final int TIMEOUT_MS = 600_000;

    public static void main(String[] arguments) throws Exception {
        for (int number = 0; number < Integer.parseInt(arguments[2]); number++) {
            startCache(arguments[0], arguments[1]);
        }
        System.in.readAllBytes();
        System.exit(0);
    }

    private static void startCache(String hosts, String path) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(hosts, TIMEOUT_MS, TIMEOUT_MS, new RetryNTimes(0, 0));
        client.start();
        client.blockUntilConnected();

        TreeCache cache = new TreeCache(client, path);
        CountDownLatch initialized = new CountDownLatch(1);
        cache.getListenable().addListener((source, event) -> {
            switch (event.getType()) {
                case NODE_ADDED -> { }
                case INITIALIZED -> {
                    System.out.println("INITIALIZED " + cache.getCurrentChildren(path).size());
                    initialized.countDown();
                }
                default -> System.out.println(event.getType());
            }
        });
        cache.start();
        initialized.await();
    }
}
