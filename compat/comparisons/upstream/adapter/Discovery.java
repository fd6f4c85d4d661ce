package upstream;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.jar.JarEntry;
import java.util.jar.JarFile;
import java.util.regex.Pattern;
import net.bytebuddy.jar.asm.ClassReader;
import org.junit.platform.commons.annotation.Testable;
import org.junit.platform.commons.support.AnnotationSupport;
import org.junit.platform.commons.support.HierarchyTraversalMode;
import org.junit.platform.commons.support.ReflectionSupport;

/**
 * Lists the test methods of all classes that use a cluster. Arguments: the output file, and the
 * jars.
 */
public final class Discovery {
  private static final Pattern HARNESS =
      Pattern.compile(
          "/(ClusterTest|ClusterTemplate|KafkaClusterTestKit|QuorumTestHarness|EmbeddedKafkaCluster|EmbeddedConnect)");

  public static void main(String[] args) throws Exception {
    Set<String> lines = new LinkedHashSet<>();
    for (String jar : List.of(args).subList(1, args.length)) {
      for (String name : classesOf(jar)) {
        // A test rig is a benchmark with its own dependencies.
        if (usesCluster(name) && !name.contains("TestRig")) {
          Class<?> type =
              Class.forName(name.replace('/', '.'), false, Discovery.class.getClassLoader());
          testMethods(type)
              .forEach(method ->
                  lines.add(
                      Path.of(jar).getFileName() + " " + type.getName() + "#" + method.getName()));
        }
      }
    }
    Files.write(Path.of(args[0]), lines);
  }

  /** Includes inherited methods. */
  static List<Method> testMethods(Class<?> type) {
    if (Modifier.isAbstract(type.getModifiers())) {
      return List.of();
    }
    return ReflectionSupport.findMethods(
        type,
        method -> AnnotationSupport.isAnnotated(method, Testable.class),
        HierarchyTraversalMode.TOP_DOWN);
  }

  private static List<String> classesOf(String jar) throws IOException {
    try (JarFile file = new JarFile(jar)) {
      return file.stream()
          .map(JarEntry::getName)
          .filter(name -> name.endsWith(".class"))
          .map(name -> name.replace(".class", ""))
          .sorted()
          .toList();
    }
  }

  /** Whether the class file, or that of a superclass, refers to a test harness. */
  private static boolean usesCluster(String name) throws IOException {
    try (InputStream file =
        name.contains("kafka") ? ClassLoader.getSystemResourceAsStream(name + ".class") : null) {
      if (file == null) {
        return false;
      }
      byte[] bytes = file.readAllBytes();
      return HARNESS.matcher(new String(bytes, StandardCharsets.ISO_8859_1)).find()
          || usesCluster(new ClassReader(bytes).getSuperName());
    }
  }
}
