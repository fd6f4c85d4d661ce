import java.util.Map;
import java.util.concurrent.ExecutionException;

/** The steps of a program: one after the other, a line of verdict for each. */
final class Steps {
  interface Step {
    void run() throws Exception;
  }

  /** Runs them all and ends the process: consumers that a failed step left open keep threads. */
  static void run(Map<String, Step> steps) {
    boolean failed = false;
    for (Map.Entry<String, Step> step : steps.entrySet()) {
      try {
        step.getValue().run();
        System.out.println("ok " + step.getKey());
      } catch (Throwable thrown) { // an assertion that fails must not hide the steps after it
        failed = true;
        Throwable cause =
            thrown instanceof ExecutionException && thrown.getCause() != null
                ? thrown.getCause()
                : thrown;
        System.err.print(step.getKey() + ": ");
        thrown.printStackTrace();
        System.out.println("FAIL " + step.getKey() + " " + cause.toString().replace('\n', ' '));
      }
    }
    System.out.flush();
    System.err.flush();
    Runtime.getRuntime().halt(failed ? 1 : 0);
  }

  private Steps() {}
}
