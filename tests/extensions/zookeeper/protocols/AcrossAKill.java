// Debian's Java client and Curator. It prints "ready", and goes on when the test has killed its node and sent a line.

import java.util.*;
import java.util.concurrent.*;
import org.apache.curator.framework.*;
import org.apache.curator.framework.recipes.leader.LeaderLatch;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.RetryForever;
import org.apache.zookeeper.*;
import org.apache.zookeeper.data.*;

public class AcrossAKill {
    static final BlockingQueue<String> events = new LinkedBlockingQueue<>();
    static final List<ACL> OPEN = ZooDefs.Ids.OPEN_ACL_UNSAFE;

    /** The arguments are the address of the node that will be killed, and that of another. */
    public static void main(String[] hosts) throws Exception {
        Watcher watcher = event -> events.add(event.getPath() == null ? "" + event.getState() : event.getType() + " " + event.getPath());
        ZooKeeper zk = new ZooKeeper(hosts[0], 40_000, watcher);
        expect("SyncConnected");
        Stat stat = new Stat();
        zk.create("/java", null, OPEN, CreateMode.CONTAINER);
        zk.create("/java/member", null, OPEN, CreateMode.EPHEMERAL, stat);
        zk.multi(List.of(
            Op.create("/java/changed", null, OPEN, CreateMode.PERSISTENT),
            Op.create("/java/tree", null, OPEN, CreateMode.CONTAINER),
            Op.check("/java", 0)));
        assert zk.getData("/java/changed", true, null) == null && zk.exists("/java/later", true) == null;
        zk.addWatch("/java/tree", AddWatchMode.PERSISTENT_RECURSIVE);

        CuratorFramework first = curator(String.join(",", hosts)), second = curator(hosts[1]);
        InterProcessMutex held = new InterProcessMutex(first, "/curator/lock");
        InterProcessMutex wanted = new InterProcessMutex(second, "/curator/lock");
        held.acquire();
        LeaderLatch leader = new LeaderLatch(first, "/curator/latch"), standby = new LeaderLatch(second, "/curator/latch");
        leader.start();
        leader.await();
        standby.start();

        System.out.println("ready");
        System.in.read();

        expect("Disconnected");
        second.setData().forPath("/java/changed", new byte[1]);
        zk.updateServerList(hosts[1]);
        expect("SyncConnected");
        expect("NodeDataChanged /java/changed");
        second.create().forPath("/java/later");
        second.create().creatingParentsIfNeeded().forPath("/java/tree/a/b");
        expect("NodeCreated /java/later");
        expect("NodeCreated /java/tree/a");
        expect("NodeCreated /java/tree/a/b");
        assert stat.getEphemeralOwner() == zk.getSessionId() && zk.getEphemerals().equals(List.of("/java/member"));
        zk.close();
        assert second.checkExists().forPath("/java/member") == null;

        assert !wanted.acquire(0, TimeUnit.SECONDS);
        held.release();
        wanted.acquire();
        leader.close();
        standby.await();
        System.out.println("done");
        System.exit(0);
    }

    static CuratorFramework curator(String hosts) {
        CuratorFramework client = CuratorFrameworkFactory.newClient(hosts, new RetryForever(100));
        client.start();
        return client;
    }

    static void expect(String expected) throws InterruptedException {
        String event = events.poll(60, TimeUnit.SECONDS);
        assert expected.equals(event) : event + " instead of " + expected;
    }
}
