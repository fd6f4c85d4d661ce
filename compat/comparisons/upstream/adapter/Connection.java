package upstream;

import java.io.Closeable;
import java.io.DataInputStream;
import java.io.IOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.time.Instant;
import java.util.Base64;
import org.apache.kafka.common.message.SaslAuthenticateRequestData;
import org.apache.kafka.common.message.SaslAuthenticateResponseData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.protocol.ApiKeys;
import org.apache.kafka.common.protocol.ApiMessage;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.RequestUtils;
import org.apache.kafka.common.utils.Utils;

/** A blocking connection with the framing of the Kafka protocol. */
final class Connection implements Closeable {
  /** With unsecured tokens, the adapter can log in as any user. */
  static final String MECHANISM = "OAUTHBEARER";

  final Socket socket;

  Connection(int port) throws IOException {
    this(new Socket("127.0.0.1", port));
  }

  Connection(Socket socket) throws IOException {
    this.socket = socket;
    socket.setTcpNoDelay(true);
  }

  byte[] read() throws IOException {
    DataInputStream in = new DataInputStream(socket.getInputStream());
    byte[] frame = new byte[in.readInt()];
    in.readFully(frame);
    return frame;
  }

  void write(byte[] frame) throws IOException {
    socket
        .getOutputStream()
        .write(
            ByteBuffer.allocate(Integer.BYTES + frame.length)
                .putInt(frame.length)
                .put(frame)
                .array());
  }

  ApiMessage call(ApiMessage request, int version) throws IOException {
    RequestHeader header =
        new RequestHeader(ApiKeys.forId(request.apiKey()), (short) version, "adapter", 0);
    write(
        Utils.toArray(
            RequestUtils.serialize(
                header.data(), header.headerVersion(), request, (short) version)));
    return AbstractResponse.parseResponse(ByteBuffer.wrap(read()), header).data();
  }

  void login(String user) throws IOException {
    String claims =
        "{\"sub\":\"%s\",\"exp\":%d}"
            .formatted(user, Instant.now().plusSeconds(3600).getEpochSecond());
    String token = base64("{\"alg\":\"none\"}") + "." + base64(claims) + ".";
    call(new SaslHandshakeRequestData().setMechanism(MECHANISM), 1);
    var response =
        (SaslAuthenticateResponseData)
            call(
                new SaslAuthenticateRequestData()
                    .setAuthBytes(Utils.utf8("n,,\1auth=Bearer " + token + "\1\1")),
                1);
    if (response.errorCode() != 0 || response.authBytes().length > 0) {
      throw new IOException("Login failed: " + response);
    }
  }

  private static String base64(String text) {
    return Base64.getUrlEncoder().withoutPadding().encodeToString(Utils.utf8(text));
  }

  @Override
  public void close() throws IOException {
    socket.close();
  }
}
