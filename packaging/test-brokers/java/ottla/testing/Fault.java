package ottla.testing;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;

/**
 * A fault for client requests of one API, which is named as in Kafka's protocol guide, for example
 * "Produce". By default, it applies once, to the next such request on any broker. Instances are
 * immutable.
 */
public final class Fault {
  final Map<String, Object> fields;

  private Fault(Map<String, Object> fields) {
    this.fields = fields;
  }

  /** Responds with an error code, such as "NOT_ENOUGH_REPLICAS", without executing the request. */
  public static Fault error(String api, String error) {
    return new Fault(Map.of("api", api, "error", error));
  }

  /** Executes the request after a delay. */
  public static Fault delay(String api, Duration by) {
    return new Fault(Map.of("api", api, "delay_ms", by.toMillis()));
  }

  /** Closes the connection without executing the request. */
  public static Fault dropRequest(String api) {
    return new Fault(Map.of("api", api, "drop", "request"));
  }

  /** Executes the request, and closes the connection instead of sending the response. */
  public static Fault dropResponse(String api) {
    return new Fault(Map.of("api", api, "drop", "response"));
  }

  /** Applies the fault to this number of requests. */
  public Fault times(int count) {
    return with("times", count);
  }

  /** Applies the fault to all requests until {@link OttlaCluster#clearFaults} is called. */
  public Fault always() {
    return with("always", true);
  }

  /** Applies the fault only to the requests that this broker receives. */
  public Fault onBroker(int broker) {
    return with("broker", broker);
  }

  private Fault with(String key, Object value) {
    var changed = new HashMap<>(fields);
    changed.put(key, value);
    return new Fault(changed);
  }
}
