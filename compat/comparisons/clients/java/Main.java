import java.util.LinkedHashMap;
import java.util.Map;

/**
 * The Java clients on the steps of ../README.md, and on the admin client's calls. Arguments:
 * BOOTSTRAP PREFIX scenario|admin|before|after.
 */
public final class Main {
  public static void main(String[] args) {
    Kafka kafka = new Kafka(args[0], args[1]);
    Map<String, Steps.Step> steps = new LinkedHashMap<>();
    switch (args[2]) {
      case "scenario" -> {
        new ClientSteps(kafka).add(steps);
        new GroupSteps(kafka).add(steps);
      }
      case "admin" -> {
        new TopicAdminSteps(kafka).add(steps);
        new GroupAdminSteps(kafka).add(steps);
        new ClusterAdminSteps(kafka).add(steps);
      }
      case "before" -> steps.put("before", new GroupSteps(kafka)::before);
      case "after" -> steps.put("after", new GroupSteps(kafka)::after);
      default -> throw new IllegalArgumentException(args[2]);
    }
    Steps.run(steps);
  }
}
