import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;

/**
 * Clients with default settings that run while the brokers are replaced, and check every response.
 * Arguments: BOOTSTRAP WRITTEN COPIED KEPT PROTOCOL. The topics must exist; KEPT is compacted. The
 * group that reads COPIED uses PROTOCOL.
 *
 * <p>A line on stdin ends a step, and prints the longest time without progress for each kind of
 * client. The line "end" stops the clients and verifies all topics. An output line "fault ..."
 * reports an error. A line "recreated producer ..." is an error only if all brokers are Ottla.
 */
public final class Load {
  static final int PARTITIONS = 3;
  private static volatile boolean isFaulty;

  public static void main(String[] args) throws Exception {
    Clients clients = new Clients(args[0]);
    Writer writer = new Writer(clients, args[1], args[3]);
    Copier copier = new Copier(clients, args[1], args[2], writer);
    Group classic = new Group(clients, "classic", args[1], writer);
    Group consumer = new Group(clients, args[4], args[2], writer);
    List<Thread> threads = new ArrayList<>();
    threads.add(start("writer", writer::work));
    threads.add(start("copier", copier::work));
    for (Group group : List.of(classic, consumer)) {
      for (int member = 0; member < 2; member++) {
        threads.add(start(group.name() + " " + member, group::read));
      }
    }
    Map<String, Pauses> pauses =
        Map.of(
            "writes",
            writer.pauses,
            "transactions",
            copier.pauses,
            "classic",
            classic.pauses,
            "consumer",
            consumer.pauses);
    BufferedReader lines =
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
    for (String line = lines.readLine();
        line != null && !line.equals("end");
        line = lines.readLine()) {
      StringBuilder summary = new StringBuilder("step");
      pauses.forEach(
          (kind, pause) -> summary.append(' ').append(kind).append('=').append(pause.take()));
      System.out.println(summary);
    }
    writer.end();
    for (Thread thread : threads) {
      thread.join();
    }
    if (!isFaulty) {
      FinalCheck.verify(clients, writer, args[2]);
    }
    System.out.println("ended written=" + writer.total() + " aborted=" + copier.aborted());
    System.out.flush();
    Runtime.getRuntime().halt(isFaulty ? 1 : 0);
  }

  static void fault(String message) {
    isFaulty = true;
    System.out.println(
        "fault " + Thread.currentThread().getName() + ": " + message.replace('\n', ' '));
  }

  /** Returns the exception with all its causes. A fatal error of a client is often nested. */
  static String withCauses(Throwable thrown) {
    StringBuilder text = new StringBuilder(thrown.toString());
    for (Throwable cause = thrown.getCause(); cause != null; cause = cause.getCause()) {
      text.append(", caused by ").append(cause);
    }
    return text.toString().replace('\n', ' ');
  }

  static boolean isFaulty() {
    return isFaulty;
  }

  interface Work {
    void run() throws Exception;
  }

  private static Thread start(String name, Work work) {
    Thread thread =
        new Thread(
            () -> {
              try {
                work.run();
              } catch (Exception thrown) { // An application would see this exception, too.
                thrown.printStackTrace();
                fault(withCauses(thrown));
              }
            },
            name);
    thread.start();
    return thread;
  }

  private Load() {}
}
