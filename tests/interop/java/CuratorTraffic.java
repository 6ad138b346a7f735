// A small service built on Curator, for recording: workers take locks and update shared settings, which each of them caches.

import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.cache.CuratorCache;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryOneTime;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.data.Stat;

final class CuratorTraffic {
    static final int WORKERS = 6;
    static final int SETTINGS = 3;
    // Each worker restarts with a new session this many times.
    static final int LIVES = 3;

    public static void main(String[] arguments) throws Exception {
        String hosts = arguments[0];
        int updates = Integer.parseInt(arguments[1]);
        int pauseMsMax = Integer.parseInt(arguments[2]);
        try (CuratorFramework client = connect(hosts)) {
            for (int setting = 0; setting < SETTINGS; setting++) {
                client.create().creatingParentsIfNeeded().forPath("/service/settings/" + setting);
            }
        }
        long begin = System.nanoTime();
        List<Callable<Void>> workers = new ArrayList<>();
        for (int number = 0; number < WORKERS; number++) {
            Random random = new Random(number);
            workers.add(() -> {
                for (int life = 0; life < LIVES; life++) {
                    work(hosts, random, updates, pauseMsMax);
                }
                return null;
            });
        }
        ExecutorService pool = Executors.newFixedThreadPool(WORKERS);
        try {
            for (Future<Void> worker : pool.invokeAll(workers)) {
                worker.get();
            }
        } finally {
            pool.shutdown();
        }
        System.out.println((System.nanoTime() - begin) / 1e9);
    }

    static CuratorFramework connect(String hosts) {
        CuratorFramework client = CuratorFrameworkFactory.newClient(hosts, new RetryOneTime(100));
        client.start();
        return client;
    }

    static void work(String hosts, Random random, int updates, int pauseMsMax) throws Exception {
        try (CuratorFramework client = connect(hosts); CuratorCache cache = CuratorCache.build(client, "/service")) {
            cache.start();
            client.create().creatingParentContainersIfNeeded().withMode(CreateMode.EPHEMERAL_SEQUENTIAL).forPath("/service/workers/worker-");
            for (int update = 0; update < updates; update++) {
                int setting = random.nextInt(SETTINGS);
                InterProcessMutex mutex = new InterProcessMutex(client, "/locks/" + setting);
                mutex.acquire();
                Stat stat = new Stat();
                client.getData().storingStatIn(stat).forPath("/service/settings/" + setting);
                // Without mutual exclusion, this would fail.
                client.setData().withVersion(stat.getVersion()).forPath("/service/settings/" + setting, new byte[random.nextInt(500)]);
                mutex.release();
                Thread.sleep(random.nextInt(pauseMsMax + 1));
            }
        }
    }
}
