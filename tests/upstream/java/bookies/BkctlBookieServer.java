package bkctl.upstream;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.HttpURLConnection;
import java.net.URI;
import java.net.UnknownHostException;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.function.Supplier;
import org.apache.bookkeeper.bookie.Bookie;
import org.apache.bookkeeper.bookie.BookieImpl;
import org.apache.bookkeeper.conf.ServerConfiguration;
import org.apache.bookkeeper.meta.HierarchicalLedgerManagerFactory;
import org.apache.bookkeeper.meta.LedgerLayout;
import org.apache.bookkeeper.meta.ZkLayoutManager;
import org.apache.bookkeeper.meta.zk.ZKMetadataDriverBase;
import org.apache.bookkeeper.net.BookieId;
import org.apache.bookkeeper.net.BookieSocketAddress;
import org.apache.bookkeeper.proto.BookieServer;
import org.apache.bookkeeper.util.PortManager;
import org.apache.zookeeper.KeeperException;
import org.apache.zookeeper.ZooDefs;
import org.apache.zookeeper.ZooKeeper;
import org.objenesis.ObjenesisHelper;

/** A BookieServer that controls a bkctl process. Objenesis creates it, so that no Java bookie is constructed. */
public final class BkctlBookieServer extends BookieServer {
    private ServerConfiguration configuration;
    private Supplier<ZooKeeper> zookeeper;
    private int httpPort;
    private volatile BkctlProcess process;
    private volatile boolean suspended;

    private BkctlBookieServer() throws Exception {
        super(null, null, null, null, null);
    }

    public static BookieServer create(ServerConfiguration configuration, Supplier<ZooKeeper> zookeeper) {
        BkctlBookieServer server = ObjenesisHelper.newInstance(BkctlBookieServer.class);
        server.configuration = configuration;
        server.zookeeper = zookeeper;
        server.httpPort = PortManager.nextFreePort();
        return server;
    }

    @Override
    public void start() throws IOException {
        createLayout();
        process = new BkctlProcess("bookie", configuration, Map.of(
                "autoRecoveryDaemonEnabled", false, // Apache BookKeeper's default
                "httpServerEnabled", true,
                "httpServerPort", httpPort,
                "zkTimeout", 60_000, // a suspended Java bookie keeps its session
                "journalPreAllocSizeMB", 1,
                "bkctl.reserveFileBytes", 0));
    }

    /** Creates LAYOUT if the test's own metadata driver has not, because bkctl does not guess the layout. */
    private void createLayout() throws IOException {
        if (!zookeeper.get().getState().isAlive()) {
            return; // BookieFailureTest closes this client after the first bookies have started
        }
        String root = ZKMetadataDriverBase.resolveZkLedgersRootPath(configuration);
        ZkLayoutManager layouts = new ZkLayoutManager(zookeeper.get(), root, ZooDefs.Ids.OPEN_ACL_UNSAFE);
        if (layouts.readLedgerLayout() == null) {
            layouts.storeLedgerLayout(new LedgerLayout(
                    HierarchicalLedgerManagerFactory.class.getName(), HierarchicalLedgerManagerFactory.CUR_VERSION));
        }
    }

    @Override
    public synchronized void shutdown() {
        if (!isRunning()) {
            return;
        }
        if (!suspended) {
            process.stop();
            return;
        }
        // To stop cleanly, the process would have to resume, and would then serve the requests that are waiting.
        process.kill();
        String root = ZKMetadataDriverBase.resolveZkLedgersRootPath(configuration);
        try {
            zookeeper.get().delete(root + "/available/" + getBookieId(), -1);
        } catch (KeeperException.NoNodeException e) {
            System.out.println("the session of the suspended bookie has already expired");
        } catch (KeeperException | InterruptedException | UnknownHostException e) {
            throw new IllegalStateException(e);
        }
    }

    @Override
    public void suspendProcessing() {
        suspended = true;
        process.signal("STOP");
    }

    @Override
    public void resumeProcessing() {
        process.signal("CONT");
        suspended = false;
    }

    @Override
    public boolean isRunning() {
        return process != null && process.isRunning();
    }

    @Override
    public boolean isBookieRunning() {
        return isRunning();
    }

    @Override
    public BookieId getBookieId() throws UnknownHostException {
        return BookieImpl.getBookieId(configuration);
    }

    @Override
    public BookieSocketAddress getLocalAddress() throws UnknownHostException {
        return BookieImpl.getBookieAddress(configuration);
    }

    @Override
    public Bookie getBookie() {
        return BkctlBookie.create(this);
    }

    @Override
    public String toString() {
        return "bkctl bookie on port " + configuration.getBookiePort();
    }

    /** Calls a route below /api/v1/bookie/, with PUT if there is a body. Returns the response without spaces. */
    String http(String route, String body) {
        try {
            URI uri = URI.create("http://127.0.0.1:" + httpPort + "/api/v1/bookie/" + route);
            HttpURLConnection connection = (HttpURLConnection) uri.toURL().openConnection();
            if (body != null) {
                connection.setRequestMethod("PUT");
                connection.setDoOutput(true);
                connection.getOutputStream().write(body.getBytes(StandardCharsets.UTF_8));
            }
            return new String(connection.getInputStream().readAllBytes(), StandardCharsets.UTF_8).replace(" ", "");
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
