import java.lang.reflect.Proxy;
import java.net.InetSocketAddress;
import org.apache.bookkeeper.auth.AuthCallbacks;
import org.apache.bookkeeper.auth.ClientAuthProvider;
import org.apache.bookkeeper.proto.ClientConnectionPeer;
import org.apache.bookkeeper.sasl.SASLClientProviderFactory;

/**
 * Apache's logins, told that every bookie is at 127.0.0.1.
 *
 * <p>A login may begin before PerChannelBookieClient has noted its channel. Then SASLClientAuthProvider finds no
 * address, and asks Kerberos for a bookie with the name of the client's own machine.
 */
public final class LoopbackLogins extends SASLClientProviderFactory {
    private static final InetSocketAddress BOOKIE = InetSocketAddress.createUnresolved("127.0.0.1", 0);

    @Override
    public ClientAuthProvider newProvider(ClientConnectionPeer peer, AuthCallbacks.GenericCallback<Void> done) {
        Object known = Proxy.newProxyInstance(
                ClientConnectionPeer.class.getClassLoader(),
                new Class<?>[] {ClientConnectionPeer.class},
                (proxy, method, arguments) ->
                        method.getName().equals("getRemoteAddr") ? BOOKIE : method.invoke(peer, arguments));
        return super.newProvider((ClientConnectionPeer) known, done);
    }
}
