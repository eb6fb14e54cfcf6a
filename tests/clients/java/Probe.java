import io.etcd.jetcd.ByteSequence;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.function.Supplier;
import java.util.logging.LogManager;

/** Does with a round-robin jetcd client what tests/etcd/probe does. The arguments are the endpoints of a cluster. */
public final class Probe {
    private static final ByteSequence KEY = ByteSequence.from("probe/java", StandardCharsets.UTF_8);
    private static final int INTERVAL_MS = 100;
    private static final int TIMEOUT_MS = 2000;
    private static final int WATCHERS = 6;

    private Probe() {}

    public static void main(String[] endpoints) throws IOException, InterruptedException {
        LogManager.getLogManager().reset();
        var etcd = io.etcd.jetcd.Client.builder().endpoints(endpoints).loadBalancerPolicy("round_robin").build();
        var store = etcd.getKVClient();
        store.get(KEY).join();
        // The watchers spread over the members only once all connections are up.
        Thread.sleep(1000);
        for (int number = 0; number < WATCHERS; number++) {
            var line = "event " + number + " ";
            etcd.getWatchClient().watch(KEY, response -> System.out.println(line + System.currentTimeMillis()));
        }
        var timer = Executors.newSingleThreadScheduledExecutor();
        Runnable calls = () -> {
            call("write", () -> store.put(KEY, ByteSequence.EMPTY));
            call("read", () -> store.get(KEY));
        };
        timer.scheduleAtFixedRate(calls, 0, INTERVAL_MS, TimeUnit.MILLISECONDS);
        System.in.readAllBytes();
        timer.shutdownNow();
        Thread.sleep(TIMEOUT_MS + INTERVAL_MS);
        System.exit(0);
    }

    private static void call(String kind, Supplier<CompletableFuture<?>> send) {
        long begin = System.currentTimeMillis();
        send.get().orTimeout(TIMEOUT_MS, TimeUnit.MILLISECONDS).whenComplete((response, error) -> {
            var result = error == null ? "ok" : "failed";
            System.out.println(kind + " " + begin + " " + System.currentTimeMillis() + " " + result);
        });
    }
}
