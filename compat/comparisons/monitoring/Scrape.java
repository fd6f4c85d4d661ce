import io.prometheus.client.Collector;
import io.prometheus.client.exporter.common.TextFormat;
import io.prometheus.jmx.JmxCollector;
import io.prometheus.metrics.expositionformats.ExpositionFormats;
import io.prometheus.metrics.model.registry.PrometheusRegistry;
import java.lang.management.ManagementFactory;
import java.lang.reflect.Proxy;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import javax.management.Attribute;
import javax.management.AttributeList;
import javax.management.DynamicMBean;
import javax.management.MBeanAttributeInfo;
import javax.management.MBeanInfo;
import javax.management.MBeanServerConnection;
import javax.management.ObjectName;
import javax.management.remote.JMXConnectorFactory;
import javax.management.remote.JMXServiceURL;
import org.yaml.snakeyaml.Yaml;

/**
 * Usage: Scrape HOST:PORT SELECTION FILE...
 *
 * <p>Scrapes the MBeans of Kafka with each configuration file of the JMX exporter, and writes
 * FILE.txt. SELECTION is a JSON file with the visible attributes of each object name, or with null
 * for all. The MBeans are mirrored in this JVM, so that the files stay unchanged.
 */
public final class Scrape {
  public static void main(String[] arguments) throws Exception {
    var url = new JMXServiceURL("service:jmx:rmi:///jndi/rmi://" + arguments[0] + "/jmxrmi");
    MBeanServerConnection kafka = JMXConnectorFactory.connect(url).getMBeanServerConnection();
    Map<String, List<String>> selection = new Yaml().load(Files.readString(Path.of(arguments[1])));
    for (ObjectName name : kafka.queryNames(new ObjectName("kafka.*:*"), null)) {
      var attributes =
          Stream.of(kafka.getMBeanInfo(name).getAttributes())
              .filter(attribute ->
                  selection == null
                      || selection
                          .getOrDefault(name.toString(), List.of())
                          .contains(attribute.getName()));
      var info =
          new MBeanInfo(
              "Mirror", "", attributes.toArray(MBeanAttributeInfo[]::new), null, null, null);
      Object mirror =
          Proxy.newProxyInstance(
              null,
              new Class<?>[] {DynamicMBean.class},
              (self, method, values) ->
                  method.getName().equals("getMBeanInfo")
                      ? info
                      : withoutNegatives(kafka.getAttributes(name, (String[]) values[0])));
      ManagementFactory.getPlatformMBeanServer().registerMBean(mirror, name);
    }
    for (int i = 2; i < arguments.length; i++) {
      Map<String, Object> config = new Yaml().load(Files.readString(Path.of(arguments[i])));
      config.keySet().removeAll(List.of("hostPort", "jmxUrl", "startDelaySeconds"));
      write(new JmxCollector(new Yaml().dump(config)), Path.of(arguments[i] + ".txt"));
    }
    System.exit(0);
  }

  /**
   * Version 1 fails if a rule declares a negative value as a counter, as one of its example files
   * does.
   */
  private static AttributeList withoutNegatives(AttributeList attributes) {
    attributes
        .asList()
        .replaceAll(own ->
            own.getValue() instanceof Number value && value.doubleValue() < 0
                ? new Attribute(own.getName(), 0)
                : own);
    return attributes;
  }

  /** The class has other supertypes before version 1.0. */
  private static void write(Object exporter, Path path) throws Exception {
    if (exporter instanceof Collector collector) {
      try (var out = Files.newBufferedWriter(path)) {
        TextFormat.write004(out, Collections.enumeration(collector.collect()));
      }
      return;
    }
    var registry = new PrometheusRegistry();
    JmxCollector.class.getMethod("register", PrometheusRegistry.class).invoke(exporter, registry);
    try (var out = Files.newOutputStream(path)) {
      ExpositionFormats.init().getPrometheusTextFormatWriter().write(out, registry.scrape());
    }
  }
}
