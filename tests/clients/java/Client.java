import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.lease.LeaseKeepAliveResponse;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.support.Observers;
import io.etcd.jetcd.watch.WatchResponse;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.Context;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.io.File;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.TreeSet;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.function.IntFunction;
import java.util.logging.LogManager;

/**
 * Tests typical application usage of jetcd, and reports failures. The arguments are the endpoints of a cluster.
 *
 * <p>With {@code steady} as the first argument, it watches, writes and renews a lease for 30 seconds, during which
 * members may restart one by one.
 *
 * <p>For https endpoints, it uses a client certificate from the directory $CERTIFICATES and a restricted user.
 */
public final class Client {
    private static final int LARGE = 10 << 20;
    private static final int MANY = 1000;
    private static final int STEADY_SECONDS = 30;

    /** Has the deadline or the end of the calls that begin now, for which the library has no options. */
    private static volatile Context during = Context.ROOT;

    private final io.etcd.jetcd.Client etcd;

    private Client(io.etcd.jetcd.Client etcd) {
        this.etcd = etcd;
    }

    public static void main(String[] arguments) {
        boolean isSteady = arguments[0].equals("steady");
        var endpoints = Arrays.copyOfRange(arguments, isSteady ? 1 : 0, arguments.length);
        // gRPC tells there how it was built.
        LogManager.getLogManager().reset();
        try (var etcd = connect(endpoints, "secret")) {
            var client = new Client(etcd);
            if (isSteady) {
                client.steady();
            } else {
                client.basics();
                client.lease();
                client.endEarly();
                client.largeValue();
                client.callsAtOnce();
                client.watchesAtOnce();
            }
            if (isSecure(endpoints)) {
                client.refusals(endpoints);
            }
            done(etcd.getKVClient().delete(key(""), DeleteOption.builder().isPrefix(true).build()));
        } catch (Exception failure) {
            failure.printStackTrace();
            System.exit(1);
        }
        if (isSteady) {
            System.out.printf("a lease and a watch outlasted %d seconds%n", STEADY_SECONDS);
        } else {
            System.out.printf("basics, deadline, cancellation, %d MiB both ways, %d calls and %d watches at once%s%n",
                LARGE >> 20, MANY, MANY, isSecure(endpoints) ? ", refusals" : "");
        }
    }

    private static boolean isSecure(String[] endpoints) {
        return endpoints[0].startsWith("https:");
    }

    private static io.etcd.jetcd.Client connect(String[] endpoints, String password) throws Exception {
        var builder = io.etcd.jetcd.Client.builder()
            .endpoints(endpoints)
            .maxInboundMessageSize(2 * LARGE)
            .interceptor(new InContext());
        if (isSecure(endpoints)) {
            var folder = System.getenv("CERTIFICATES");
            builder.user(bytes("app")).password(bytes(password)).sslContext(tls -> tls
                .trustManager(new File(folder, "ca.crt"))
                .keyManager(new File(folder, "nameless.crt"), new File(folder, "nameless.key")));
        }
        return builder.build();
    }

    private void basics() throws Exception {
        var kv = etcd.getKVClient();
        var key = key("key");
        var responses = watch(key);
        next(responses);
        done(kv.put(key, bytes("one")));
        expect(key, bytes("one"));
        var changed = done(kv.txn()
            .If(new Cmp(key, Cmp.Op.EQUAL, CmpTarget.value(bytes("one"))))
            .Then(Op.put(key, bytes("two"), PutOption.DEFAULT))
            .commit());
        check(changed.isSucceeded(), "the condition of the transaction did not hold");
        check(done(kv.delete(key)).getDeleted() == 1, "not one key was deleted");
        var seen = new ArrayList<String>();
        while (seen.size() < 3) {
            for (var event : next(responses).getEvents()) {
                seen.add(event.getEventType() + event.getKeyValue().getValue().toString(StandardCharsets.UTF_8));
            }
        }
        check(seen.equals(List.of("PUTone", "PUTtwo", "DELETE")), "the watch saw " + seen);
    }

    /** A key outlives its lease's time to live while that is kept alive, and goes with the lease. */
    private void lease() throws Exception {
        var leases = etcd.getLeaseClient();
        var key = key("leased");
        long id = done(leases.grant(4)).getID();
        done(etcd.getKVClient().put(key, bytes("here"), PutOption.builder().withLeaseId(id).build()));
        var renewals = new LinkedBlockingQueue<LeaseKeepAliveResponse>();
        var renewing = leases.keepAlive(id, Observers.observer(renewals::add));
        Thread.sleep(6000);
        expect(key, bytes("here"));
        renewing.close();
        check(renewals.size() > 1, "the lease was renewed " + renewals.size() + " times in 6 seconds");
        done(leases.revoke(id));
        check(done(etcd.getKVClient().get(key)).getCount() == 0, "a key outlived its lease");
    }

    /** Who gives up waiting for a lock gets the code that says why, and does not stand in the way of the next one. */
    private void endEarly() throws Exception {
        var locks = etcd.getLockClient();
        var name = key("lock");
        var held = done(locks.lock(name, 0));
        var timer = Executors.newSingleThreadScheduledExecutor();

        during = Context.ROOT.withDeadlineAfter(300, TimeUnit.MILLISECONDS, timer);
        var code = failure(locks.lock(name, 0));
        check(code == Status.Code.DEADLINE_EXCEEDED, "a lock that is taken, with a deadline: " + code);

        var cancelled = Context.ROOT.withCancellation();
        during = cancelled;
        timer.schedule(() -> cancelled.cancel(null), 300, TimeUnit.MILLISECONDS);
        code = failure(locks.lock(name, 0));
        check(code == Status.Code.CANCELLED, "a lock that is taken, cancelled: " + code);

        during = Context.ROOT;
        timer.shutdown();
        done(locks.unlock(held.getKey()));
        // tests/clients/run says what is forgiven.
        if (System.getenv().getOrDefault("FORGIVING", "").isEmpty()) {
            done(locks.lock(name, 0));
        }
    }

    private void largeValue() throws Exception {
        var value = ByteSequence.from("0123456789abcdef".repeat(LARGE / 16), StandardCharsets.UTF_8);
        done(etcd.getKVClient().put(key("large"), value));
        expect(key("large"), value);
    }

    private void callsAtOnce() throws Exception {
        allDone(number -> etcd.getKVClient().put(key("call/" + number), bytes("" + number)));
        allDone(number -> etcd.getKVClient().get(key("call/" + number)));
    }

    private static void allDone(IntFunction<Future<?>> call) throws Exception {
        var calls = new ArrayList<Future<?>>();
        for (int number = 0; number < MANY; number++) {
            calls.add(call.apply(number));
        }
        for (var one : calls) {
            done(one);
        }
    }

    private void watchesAtOnce() throws Exception {
        var watches = new ArrayList<BlockingQueue<WatchResponse>>();
        for (int number = 0; number < MANY; number++) {
            watches.add(watch(key("watched")));
        }
        for (var responses : watches) {
            next(responses);
        }
        done(etcd.getKVClient().put(key("watched"), bytes("seen")));
        for (var responses : watches) {
            check(next(responses).getEvents().size() == 1, "a watch did not see the event");
        }
    }

    /** What the user's role does not allow is refused, and so is a wrong password. */
    private void refusals(String[] endpoints) throws Exception {
        var forbidden = bytes("forbidden");
        for (var call : List.of(etcd.getKVClient().put(forbidden, bytes("")), etcd.getKVClient().get(forbidden))) {
            var code = failure(call);
            check(code == Status.Code.PERMISSION_DENIED, "a forbidden call: " + code);
        }
        var errors = new LinkedBlockingQueue<Throwable>();
        var watcher = etcd.getWatchClient().watch(forbidden, response -> {}, errors::add);
        var error = String.valueOf(errors.poll(20, TimeUnit.SECONDS));
        watcher.close();
        check(error.contains("permission denied"), "a forbidden watch: " + error);
        try (var stranger = connect(endpoints, "wrong")) {
            var code = failure(stranger.getKVClient().get(key("key")));
            check(code == Status.Code.UNAUTHENTICATED, "a wrong password: " + code);
        }
    }

    /** A watch leaves out nothing that is written while members restart, and a lease that is kept alive outlasts it. */
    private void steady() throws Exception {
        var kv = etcd.getKVClient();
        var leases = etcd.getLeaseClient();
        var leased = key("leased");
        var granted = done(leases.grant(5));
        done(kv.put(leased, bytes("here"), PutOption.builder().withLeaseId(granted.getID()).build()));
        var renewing = leases.keepAlive(granted.getID(), Observers.observer(renewal -> {}));
        var responses = new LinkedBlockingQueue<WatchResponse>();
        long next = granted.getHeader().getRevision() + 1;
        etcd.getWatchClient().watch(key("numbered/"),
            WatchOption.builder().isPrefix(true).withRevision(next).build(), responses::add);
        var written = writeNumbers();
        expect(leased, bytes("here"));
        renewing.close();
        done(leases.revoke(granted.getID()));
        check(done(kv.get(leased)).getCount() == 0, "a key outlived its lease");

        var seen = new ArrayList<Long>();
        while (!seen.contains(written.get(written.size() - 1))) {
            next(responses).getEvents().forEach(event -> seen.add(event.getKeyValue().getModRevision()));
        }
        check(seen.equals(List.copyOf(new TreeSet<>(seen))), "the watch saw revisions in the order " + seen);
        written.removeAll(seen);
        check(written.isEmpty(), "the watch left out " + written);
    }

    /** Writes a key after the other, each until a member has taken it, and gives their revisions. */
    private List<Long> writeNumbers() throws Exception {
        var revisions = new ArrayList<Long>();
        long end = System.nanoTime() + TimeUnit.SECONDS.toNanos(STEADY_SECONDS);
        while (System.nanoTime() < end) {
            try {
                var put = done(etcd.getKVClient().put(key("numbered/" + revisions.size()), bytes("")));
                revisions.add(put.getHeader().getRevision());
            } catch (ExecutionException failure) {
                System.err.println("again after: " + failure.getMessage());
            }
            Thread.sleep(100);
        }
        return revisions;
    }

    /** Begins a watch, which has a stream of its own. The first response says that it was created. */
    private BlockingQueue<WatchResponse> watch(ByteSequence key) {
        var responses = new LinkedBlockingQueue<WatchResponse>();
        etcd.getWatchClient().watch(key, WatchOption.builder().withCreateNotify(true).build(), responses::add);
        return responses;
    }

    private static WatchResponse next(BlockingQueue<WatchResponse> responses) throws Exception {
        var response = responses.poll(20, TimeUnit.SECONDS);
        check(response != null, "a watch was told nothing for 20 seconds");
        return response;
    }

    private void expect(ByteSequence key, ByteSequence value) throws Exception {
        var found = done(etcd.getKVClient().get(key)).getKvs();
        check(found.size() == 1 && found.get(0).getValue().equals(value), key + " is not as it was put");
    }

    private static <T> T done(Future<T> call) throws Exception {
        return call.get(20, TimeUnit.SECONDS);
    }

    private static Status.Code failure(Future<?> call) throws Exception {
        try {
            done(call);
            return Status.Code.OK;
        } catch (ExecutionException failure) {
            return Status.fromThrowable(failure).getCode();
        }
    }

    private static void check(boolean holds, String otherwise) {
        if (!holds) {
            throw new IllegalStateException(otherwise);
        }
    }

    private static ByteSequence key(String name) {
        return bytes("clients/java/" + name);
    }

    private static ByteSequence bytes(String text) {
        return ByteSequence.from(text, StandardCharsets.UTF_8);
    }

    private static final class InContext implements ClientInterceptor {
        @Override
        public <Q, A> ClientCall<Q, A> interceptCall(MethodDescriptor<Q, A> method, CallOptions options, Channel next) {
            var before = during.attach();
            try {
                return next.newCall(method, options);
            } finally {
                during.detach(before);
            }
        }
    }
}
