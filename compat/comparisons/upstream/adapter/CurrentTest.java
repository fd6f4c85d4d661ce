package upstream;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.Stream;
import kafka.server.SharedServer;
import org.junit.jupiter.api.extension.AfterTestExecutionCallback;
import org.junit.jupiter.api.extension.ExtensionContext;

/**
 * The state of the running test. A JVM runs one test at a time. JUnit loads this class as an
 * extension.
 */
public final class CurrentTest implements AfterTestExecutionCallback {
  private static final List<Node> NODES = new CopyOnWriteArrayList<>();
  private static volatile String name;
  private static volatile boolean inTeardown;
  private static volatile Unsupported firstUnsupported;

  /** The test needs a part of a Java node for which the adapter has no equivalent. */
  static final class Unsupported extends Error {
    Unsupported(String part) {
      super(part);
    }
  }

  @Override
  public void afterTestExecution(ExtensionContext context) {
    inTeardown = true;
  }

  static void begin(String test) {
    name = test;
    inTeardown = false;
    firstUnsupported = null;
  }

  /** The name of the test method; empty during the setup of the class. */
  static String method() {
    return name == null ? "" : name.substring(name.indexOf('#') + 1);
  }

  static boolean inTeardown() {
    return inTeardown;
  }

  /** Returns the error to throw. The test fails even if it catches the error. */
  static Unsupported unsupported(String part) {
    Unsupported error = new Unsupported(part);
    if (firstUnsupported == null && !inTeardown) {
      firstUnsupported = error;
    }
    return error;
  }

  /** The reasons to fail the test regardless of its assertions. */
  static List<Throwable> errors() {
    Stream<Throwable> crashes =
        NODES.stream()
            .filter(Node::hasCrashed)
            .map(node -> new AssertionError("Node " + node.id + " has crashed"));
    return Stream.concat(crashes, Stream.ofNullable(firstUnsupported)).toList();
  }

  /** The broker and the controller of a combined node have the same SharedServer. */
  static synchronized Node node(SharedServer shared) {
    return NODES.stream()
        .filter(node -> node.shared == shared)
        .findFirst()
        .orElseGet(() -> {
          Node node = new Node(shared);
          NODES.add(node);
          return node;
        });
  }

  static List<Node> nodes() {
    return NODES;
  }

  static void closeNodes() {
    NODES.forEach(Node::close);
    NODES.clear();
    KeyPairs.releaseAll();
  }
}
