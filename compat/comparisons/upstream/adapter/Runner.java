package upstream;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.InputStream;
import java.io.PrintStream;
import java.io.PrintWriter;
import java.io.UncheckedIOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Scanner;
import java.util.Set;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.Launcher;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/**
 * Runs tests for ../workers.py. Each input line has test methods of one class, and each output line
 * is an event in JSON. The argument is the directory for the stack traces and node logs of failed
 * runs.
 */
public final class Runner implements TestExecutionListener {
  private static final PrintStream EVENTS = System.out;
  private static final ObjectMapper JSON = new ObjectMapper();
  private static final Pattern CLIENT_THREAD =
      Pattern.compile("kafka-.*thread|consumer_background_thread|StreamThread|event-handler");
  private static final int MESSAGE_CHARS_MAX = 2000;

  /** One invocation of a test method. The status is passed, failed or skipped. */
  public record Run(String name, String status, String message, double seconds, boolean hasNodes) {}

  private final Path failures;
  private final Set<String> remaining;
  private final Map<String, List<Run>> runs = new HashMap<>();
  private String current;
  private long startedMs = System.currentTimeMillis();
  private boolean classHasCluster;

  private Runner(Path failures, List<String> tests) {
    this.failures = failures;
    remaining = new LinkedHashSet<>(tests);
  }

  public static void main(String[] args) {
    Scanner batches = new Scanner(System.in);
    System.setIn(InputStream.nullInputStream());
    System.setOut(System.err);
    try {
      Launcher launcher = LauncherFactory.create();
      while (batches.hasNextLine()) {
        new Runner(Path.of(args[0]), List.of(batches.nextLine().split(" "))).execute(launcher);
      }
    } catch (Throwable error) {
      error.printStackTrace();
    }
    halt();
  }

  private void execute(Launcher launcher) throws ClassNotFoundException {
    Class<?> type =
        Class.forName(
            remaining.iterator().next().split("#")[0], false, Runner.class.getClassLoader());
    var methods =
        Discovery.testMethods(type).stream()
            .filter(method -> remaining.contains(type.getName() + "#" + method.getName()));
    launcher.execute(
        LauncherDiscoveryRequestBuilder.request()
            .selectors(
                methods.map(method -> DiscoverySelectors.selectMethod(type, method)).toList())
            .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
            // ObjectStore.awaitEmptyCaches exceeds the time limit of these tests.
            .configurationParameter(
                "junit.jupiter.execution.timeout.mode",
                type.getName().matches(".*tiered.*\\.(?!Transactions)\\w+")
                    ? "disabled"
                    : "enabled")
            .configurationParameter("junit.jupiter.execution.timeout.default", "600s")
            .build(),
        this);
    finishRemaining(new Run("class", "failed", "JUnit did not run the test", 0, false));
    CurrentTest.closeNodes();
    haltIfClientsRemain();
    emit(Map.of("end", "batch"));
  }

  @Override
  public void executionStarted(TestIdentifier id) {
    startedMs = System.currentTimeMillis();
    classHasCluster = CurrentTest.nodes().stream().anyMatch(Node::isAlive);
    if (id.getSource().orElse(null) instanceof MethodSource method) {
      current = method.getClassName() + "#" + method.getMethodName();
      runs.putIfAbsent(current, new ArrayList<>());
      emit(Map.of("started", current));
    }
    CurrentTest.begin(current);
  }

  @Override
  public void executionSkipped(TestIdentifier id, String reason) {
    executionStarted(id);
    add(id, new Run(name(id), "skipped", printable(reason), 0, false));
  }

  @Override
  public void executionFinished(TestIdentifier id, TestExecutionResult result) {
    if (!id.isTest()
        && result.getThrowable().isEmpty()
        && CurrentTest.nodes().stream().noneMatch(Node::hasCrashed)) {
      finishIfMethod(id);
      return;
    }
    List<Throwable> errors = new ArrayList<>(CurrentTest.errors());
    boolean skipped = errors.isEmpty() && result.getStatus() == TestExecutionResult.Status.ABORTED;
    result.getThrowable().ifPresent(errors::add);
    String status = skipped ? "skipped" : errors.isEmpty() ? "passed" : "failed";
    if (status.equals("failed")) {
      saveFailure(id, errors);
    }
    double seconds = (System.currentTimeMillis() - startedMs) / 1000.0;
    Run run =
        new Run(
            name(id),
            status,
            errors.isEmpty() ? "" : describe(errors.get(0)),
            seconds,
            !CurrentTest.nodes().isEmpty());
    // Some tests of Connect leave their cluster running for the next one.
    boolean sharesCluster =
        errors.isEmpty()
            && id.getUniqueId().contains(".connect.")
            && CurrentTest.nodes().stream().anyMatch(Node::isAlive);
    if (!classHasCluster && !sharesCluster) {
      CurrentTest.closeNodes();
    }
    add(id, run);
  }

  private void add(TestIdentifier id, Run run) {
    if (id.getSource().orElse(null) instanceof MethodSource) {
      runs.get(current).add(run);
      finishIfMethod(id);
    } else if (remaining.isEmpty()) {
      // The teardown of the class has failed.
      runs.get(current).add(run);
      emit(Map.of("finished", current, "runs", runs.get(current)));
    } else {
      finishRemaining(run);
    }
  }

  private void finishIfMethod(TestIdentifier id) {
    if (Set.of("method", "test-template", "test-factory")
        .contains(id.getUniqueIdObject().getLastSegment().getType())) {
      remaining.remove(current);
      emit(Map.of("finished", current, "runs", runs.get(current)));
      if (runs.get(current).stream().anyMatch(run -> run.status().equals("failed"))) {
        haltIfClientsRemain();
      }
    }
  }

  private void finishRemaining(Run run) {
    remaining.forEach(test -> emit(Map.of("finished", test, "runs", List.of(run))));
    remaining.clear();
  }

  /** Clients that a test leaves open would fail the check for leaked threads in later tests. */
  private static void haltIfClientsRemain() {
    if (Thread.getAllStackTraces().keySet().stream()
        .anyMatch(thread -> CLIENT_THREAD.matcher(thread.getName()).find())) {
      emit(Map.of("end", "jvm"));
      halt();
    }
  }

  private static void halt() {
    CurrentTest.closeNodes();
    Runtime.getRuntime().halt(0);
  }

  private void saveFailure(TestIdentifier id, List<Throwable> errors) {
    String name =
        current == null
            ? remaining.iterator().next()
            : current + "-" + (runs.get(current).size() + 1);
    try (PrintWriter file =
        new PrintWriter(
            failures.resolve(name.substring(name.lastIndexOf('.') + 1) + ".log").toFile())) {
      file.println(id.getDisplayName());
      errors.forEach(error -> error.printStackTrace(file));
      CurrentTest.nodes()
          .forEach(node ->
              file.printf(
                  "%n==== node %d%n%s%n%s",
                  node.id, node.read("server.properties"), node.read("server.log")));
    } catch (IOException error) {
      throw new UncheckedIOException(error);
    }
  }

  /** Omits the long list of defaults that the test kit appends. */
  private static String name(TestIdentifier id) {
    return printable(id.getDisplayName()).replaceFirst(", ?MetadataVersion=.*", "");
  }

  private static String describe(Throwable error) {
    String causes =
        Stream.iterate(error, Objects::nonNull, Throwable::getCause)
            .limit(5)
            .map(Throwable::toString)
            .collect(Collectors.joining(" <- "));
    return printable(causes)
        + Stream.of(error.getStackTrace())
            .filter(frame -> frame.getClassName().matches(".*kafka.*Test(\\$.*)?"))
            .findFirst()
            .map(frame -> " at " + frame.getFileName() + ":" + frame.getLineNumber())
            .orElse("");
  }

  private static String printable(String text) {
    return text.substring(0, Math.min(text.length(), MESSAGE_CHARS_MAX))
        .replaceAll("\\P{Graph}+", " ");
  }

  private static void emit(Map<String, Object> event) {
    EVENTS.println(JSON.valueToTree(event).toString());
  }
}
