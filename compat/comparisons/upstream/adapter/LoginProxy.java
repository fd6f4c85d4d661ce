package upstream;

import java.io.Closeable;
import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.ByteBuffer;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.security.auth.KafkaPrincipal;
import org.apache.kafka.common.security.auth.KafkaPrincipalBuilder;
import org.apache.kafka.common.security.auth.PlaintextAuthenticationContext;
import org.apache.kafka.common.utils.Utils;
import org.junit.platform.commons.support.ReflectionSupport;

/**
 * Replaces the principal builder of a plaintext listener: calls it for each connection, and logs in
 * to the node as that user.
 */
final class LoginProxy implements Closeable {
  final int nodePort = Listeners.freePort();
  private final String listener;
  private final KafkaPrincipalBuilder builder;
  private final ServerSocket server;

  private interface Task {
    void run() throws IOException;
  }

  LoginProxy(String listener, int port, String builderClass) throws IOException {
    this.listener = listener;
    builder =
        (KafkaPrincipalBuilder)
            Utils.newInstance(
                ReflectionSupport.tryToLoadClass(builderClass).getOrThrow(IOException::new));
    // See Node.launch.
    synchronized (Node.class) {
      server = new ServerSocket(port, 100, InetAddress.getLoopbackAddress());
    }
    spawn(() -> {
      while (true) {
        Connection client = new Connection(server.accept());
        spawn(() -> relay(client));
      }
    });
  }

  String user() {
    KafkaPrincipal principal =
        builder.build(
            new PlaintextAuthenticationContext(InetAddress.getLoopbackAddress(), listener));
    if (!principal.getPrincipalType().equals(KafkaPrincipal.USER_TYPE)) {
      throw CurrentTest.unsupported("refused plugin: " + builder.getClass().getName());
    }
    return principal.getName();
  }

  private void relay(Connection client) throws IOException {
    try (client;
        Connection node = new Connection(nodePort)) {
      // Other nodes send their own SaslHandshake after ApiVersions, so the proxy must not
      // authenticate this connection yet.
      byte[] frame = client.read();
      for (; ByteBuffer.wrap(frame).getShort() == ApiKeys.API_VERSIONS.id; frame = client.read()) {
        try (Connection other = new Connection(nodePort)) {
          other.login(user());
          other.write(frame);
          client.write(other.read());
        }
      }
      if (ByteBuffer.wrap(frame).getShort() != ApiKeys.SASL_HANDSHAKE.id) {
        node.login(user());
      }
      node.write(frame);
      spawn(() -> copy(node, client));
      copy(client, node);
    }
  }

  private static void copy(Connection from, Connection to) throws IOException {
    try (to) {
      from.socket.getInputStream().transferTo(to.socket.getOutputStream());
    }
  }

  private static void spawn(Task task) {
    // The check for leaked threads ignores the prefix of this name.
    new Thread(
            () -> {
              try {
                task.run();
              } catch (IOException closed) {
                // The test sees the closed connection.
              }
            },
            "junit-proxy")
        .start();
  }

  @Override
  public void close() throws IOException {
    server.close();
  }
}
