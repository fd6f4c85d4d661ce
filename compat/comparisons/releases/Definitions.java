import java.lang.reflect.Field;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.TreeSet;
import java.util.function.Function;
import java.util.regex.Pattern;
import java.util.stream.Collectors;
import org.apache.kafka.common.config.ConfigDef;
import org.apache.kafka.common.errors.RetriableException;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.server.config.AbstractKafkaConfig;
import org.apache.kafka.server.config.DynamicBrokerConfig;
import org.apache.kafka.server.config.QuotaConfig;
import org.apache.kafka.server.config.ServerTopicConfigSynonyms;
import org.apache.kafka.server.metrics.ClientMetricsConfigs;
import org.apache.kafka.storage.internals.log.LogConfig;

/**
 * Prints the definitions of the Apache Kafka release on the class path that are not in its message
 * schemas, as rows of the form {@code kind|name|values}. compat/whats-new compares the rows of two
 * releases.
 *
 * <p>Most of these classes are internal. If a release moves one, this program no longer compiles
 * and must be adapted.
 */
public class Definitions {
  static final Pattern CHOICES = Pattern.compile("\\[([\\w-]+(, [\\w-]+)+)]");

  public static void main(String[] args) throws Exception {
    configs();
    for (Errors error : Errors.values()) {
      boolean retriable = error.exception() instanceof RetriableException;
      row(
          "error",
          error.code(),
          error.name(),
          retriable ? "retriable" : "not retriable",
          error.message());
    }
    for (MetadataVersion version : MetadataVersion.VERSIONS) {
      row(
          "metadata.version",
          version.featureLevel(),
          version.version(),
          version.isProduction() ? "stable" : "unstable",
          version.didMetadataChange() ? "changes metadata" : "does not change metadata");
    }
    for (Feature feature : Feature.PRODUCTION_FEATURES) {
      for (var version : feature.featureVersions()) {
        row(
            "feature",
            feature.featureName() + " " + version.featureLevel(),
            version.featureLevel() <= feature.latestProduction() ? "stable" : "unstable",
            version.bootstrapMetadataVersion(),
            new TreeMap<>(version.dependencies()));
      }
    }
  }

  /** Prints the rows of src/core/config/testdata/kafka-configs.txt. */
  static void configs() throws Exception {
    keys("topic", configDef(LogConfig.class), name -> "-");
    Map<String, String> modes = DynamicBrokerConfig.dynamicConfigUpdateModes();
    keys("broker", AbstractKafkaConfig.CONFIG_DEF, name -> modes.getOrDefault(name, "read-only"));
    keys("dynamic", QuotaConfig.brokerQuotaConfigs(), name -> "cluster-wide");
    keys("group", configDef(GroupConfig.class), name -> "-");
    keys("client-metrics", configDef(ClientMetricsConfigs.class), name -> "-");
    new TreeMap<>(ServerTopicConfigSynonyms.TOPIC_CONFIG_SYNONYMS)
        .forEach((name, synonym) -> row("topic-synonym", name, synonym));
    new TreeMap<>(GroupConfig.ALL_GROUP_CONFIG_SYNONYMS)
        .forEach((name, synonym) -> row("group-synonym", name, synonym.orElse("-")));
  }

  /**
   * Returns the static ConfigDef of a class. The name of the field varies between classes and
   * releases.
   */
  static ConfigDef configDef(Class<?> owner) throws Exception {
    try {
      return (ConfigDef) field(owner, null, "CONFIG_DEF");
    } catch (NoSuchFieldException e) {
      return (ConfigDef) field(owner, null, "CONFIG");
    }
  }

  static void keys(String scope, ConfigDef def, Function<String, String> updateMode)
      throws Exception {
    for (ConfigDef.ConfigKey key : new TreeMap<>(def.configKeys()).values()) {
      row(
          scope,
          key.name,
          key.type,
          defaultValue(key),
          validValues(key),
          key.importance,
          key.internalConfig ? "internal" : "-",
          updateMode.apply(key.name));
    }
  }

  static String defaultValue(ConfigDef.ConfigKey key) {
    if (!key.hasDefault()) {
      return "<required>";
    }
    return key.defaultValue == null ? "~" : ConfigDef.convertToString(key.defaultValue, key.type);
  }

  static String validValues(ConfigDef.ConfigKey key) throws Exception {
    if (key.validator == null) {
      return "-";
    }
    // Some validators print a set, whose order differs between runs.
    String text =
        CHOICES
            .matcher(key.validator.toString())
            .replaceAll(choices -> new TreeSet<>(List.of(choices.group(1).split(", "))).toString());
    if (key.validator instanceof ConfigDef.ValidList) {
      text +=
          " EmptyAllowed="
              + field(ConfigDef.ValidList.class, key.validator, "isEmptyAllowed")
              + " NullAllowed="
              + field(ConfigDef.ValidList.class, key.validator, "isNullAllowed");
    }
    return text.strip();
  }

  /** Reads a field that may be private. `instance` is null for a static field. */
  static Object field(Class<?> owner, Object instance, String name) throws Exception {
    Field field = owner.getDeclaredField(name);
    field.setAccessible(true);
    return field.get(instance);
  }

  static void row(Object... values) {
    System.out.println(Arrays.stream(values).map(String::valueOf).collect(Collectors.joining("|")));
  }
}
