// Curator's part in test_soak.py, which describes the rounds and the output: `java CuratorSoak HOSTS FILE`. Each round holds a lock. The
// paths in FILE are watched from the start, and are changed only at the end.

import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Watcher;

final class CuratorSoak {
    static final int NODES = 20;
    static final int SESSION_TIMEOUT_MS = 30_000;
    static final int PAUSE_MS = 200;
    static final int STANDING_PER_ROUND = 200;

    static final Set<String> awaited = ConcurrentHashMap.newKeySet();
    static final Watcher ON_CHANGE = event -> {
        if (event.getType() == Watcher.Event.EventType.NodeDataChanged) {
            awaited.remove(event.getPath());
        }
    };

    public static void main(String[] arguments) throws Exception {
        List<String> standing = Files.readAllLines(Path.of(arguments[1]));
        try (CuratorFramework watcher = connect(arguments[0]); CuratorFramework writer = connect(arguments[0])) {
            List<String> paths = new ArrayList<>();
            for (int node = 0; node < NODES; node++) {
                paths.add(watcher.create().withMode(CreateMode.EPHEMERAL).forPath("/curator-" + node));
            }
            watch(watcher, standing);
            InterProcessMutex mutex = new InterProcessMutex(writer, "/curator-lock");
            while (System.in.available() == 0) {
                watch(watcher, paths);
                Thread.sleep(PAUSE_MS);
                mutex.acquire();
                change(writer, paths);
                mutex.release();
            }
            for (int first = 0; first < standing.size(); first += STANDING_PER_ROUND) {
                change(writer, standing.subList(first, Math.min(first + STANDING_PER_ROUND, standing.size())));
            }
        }
        System.exit(0);
    }

    static CuratorFramework connect(String hosts) throws Exception {
        CuratorFramework client = CuratorFrameworkFactory.newClient(hosts, SESSION_TIMEOUT_MS, SESSION_TIMEOUT_MS, new RetryForever(50));
        client.getConnectionStateListenable().addListener((ignored, state) -> {
            if (state == ConnectionState.LOST) {
                System.out.println("error the session expired");
            } else if (state == ConnectionState.SUSPENDED) {
                System.out.println("disconnected");
            }
        });
        client.start();
        client.blockUntilConnected();
        return client;
    }

    static void watch(CuratorFramework watcher, List<String> paths) throws Exception {
        for (String path : paths) {
            awaited.add(path);
            watcher.getData().usingWatcher(ON_CHANGE).forPath(path);
        }
    }

    static void change(CuratorFramework writer, List<String> paths) throws Exception {
        for (String path : paths) {
            writer.setData().inBackground().forPath(path, new byte[100]);
        }
        while (paths.stream().anyMatch(awaited::contains)) {
            Thread.sleep(5);
        }
        System.out.println("round");
    }
}
