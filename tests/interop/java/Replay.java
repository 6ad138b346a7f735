// Watch replay with stock clients: `java Replay HOSTS PATH` follows PATH with a persistent recursive watch and with CuratorCache, and prints
// `watching`. When its standard input ends it prints three lines: the created nodes that the watch reported, in order and without the
// repeats that their zxids reveal; the nodes in the cache; and the number of reconnects.

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.ChildData;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.cache.CuratorCacheListener;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.AddWatchMode;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.Watcher.Event.EventType;
import org.apache.zookeeper.Watcher.Event.KeeperState;
import org.apache.zookeeper.ZooKeeper;

public final class Replay {
    private static final int SESSION_MS = 30_000;
    private static final int SETTLE_MS = 30_000;

    public static void main(String[] arguments) throws Exception {
        String hosts = arguments[0];
        String path = arguments[1];
        AtomicInteger connects = new AtomicInteger();
        ZooKeeper plain = new ZooKeeper(hosts, SESSION_MS, event -> connects.addAndGet(event.getState() == KeeperState.SyncConnected ? 1 : 0));
        List<String> created = new CopyOnWriteArrayList<>();
        AtomicLong lastZxid = new AtomicLong();
        plain.addWatch(path, event -> {
            if (event.getType() == EventType.NodeCreated && event.getZxid() > lastZxid.get()) {
                lastZxid.set(event.getZxid());
                created.add(event.getPath());
            }
        }, AddWatchMode.PERSISTENT_RECURSIVE);

        CuratorFramework curator = CuratorFrameworkFactory.newClient(hosts, SESSION_MS, SESSION_MS, new RetryForever(100));
        curator.start();
        CuratorCache cache = CuratorCache.build(curator, path);
        CountDownLatch initialized = new CountDownLatch(1);
        cache.listenable().addListener(CuratorCacheListener.builder().forInitialized(initialized::countDown).build());
        cache.start();
        initialized.await();
        System.out.println("watching");
        System.in.readAllBytes();

        long deadline = System.currentTimeMillis() + SETTLE_MS;
        while (!hasSettled(plain, path, created, cache) && System.currentTimeMillis() < deadline) {
            Thread.sleep(50);
        }
        System.out.println(String.join(" ", new ArrayList<>(created)));
        System.out.println(String.join(" ", cache.stream().map(ChildData::getPath).filter(node -> !node.equals(path)).sorted().toList()));
        System.out.println(connects.get() - 1);
        System.exit(0);
    }

    private static boolean hasSettled(ZooKeeper plain, String path, List<String> created, CuratorCache cache) throws Exception {
        try {
            plain.sync(path, (code, synced, context) -> { }, null);
            int count = plain.getAllChildrenNumber(path);
            return created.size() >= count && cache.size() > count;
        } catch (KeeperException.ConnectionLossException reconnecting) {
            return false;
        }
    }
}
