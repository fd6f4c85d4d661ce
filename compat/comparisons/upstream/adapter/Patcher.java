package upstream;

import static net.bytebuddy.matcher.ElementMatchers.named;

import com.yammer.metrics.core.MetricsRegistry;
import java.io.File;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.nio.file.Files;
import java.nio.file.Path;
import java.security.KeyPairGenerator;
import java.util.List;
import java.util.Map;
import kafka.server.BrokerServer;
import kafka.server.ControllerServer;
import net.bytebuddy.ByteBuddy;
import net.bytebuddy.asm.Advice;
import net.bytebuddy.asm.MemberSubstitution;
import net.bytebuddy.dynamic.ClassFileLocator;
import net.bytebuddy.dynamic.DynamicType;
import net.bytebuddy.dynamic.scaffold.TypeValidation;
import net.bytebuddy.dynamic.scaffold.subclass.ConstructorStrategy;
import net.bytebuddy.implementation.InvocationHandlerAdapter;
import net.bytebuddy.implementation.MethodCall;
import org.apache.kafka.common.message.ApiMessageType;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.connect.runtime.isolation.PluginDiscoveryMode;
import org.apache.kafka.controller.QuorumController;
import org.apache.kafka.raft.KafkaRaftClient;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.server.log.remote.storage.LocalTieredStorage;
import org.apache.kafka.storage.internals.epoch.LeaderEpochFileCache;
import org.apache.kafka.test.TestSslUtils;
import org.junit.jupiter.api.extension.Extension;
import org.junit.platform.commons.support.ReflectionSupport;

/**
 * Writes the classes that precede Apache Kafka's on the class path. It changes no test and no
 * assertion. The argument is a directory. Its subdirectory `hooks` applies to both brokers, and
 * `servers` only to Ottla.
 */
public final class Patcher {
  private static final ClassFileLocator CLASS_PATH =
      ClassFileLocator.ForClassLoader.ofSystemLoader();

  /** The final classes that need a stand-in. */
  private static final List<Class<?>> FINAL_CLASSES =
      List.of(
          KafkaRaftClient.class,
          QuorumController.class,
          LeaderEpochFileCache.class,
          returnType("quotaManagers"));

  public static void main(String[] args) throws Exception {
    File hooks = new File(args[0], "hooks");
    advise(MetadataVersion.class, "latestTesting", ReleasedMetadataVersion.class).saveIn(hooks);
    advise(ClusterConfig.class, "metadataVersion", ReleasedMetadataVersion.class).saveIn(hooks);
    advise(ApiMessageType.class, "highestSupportedVersion", ReleasedApiVersion.class).saveIn(hooks);
    advise(PluginDiscoveryMode.class, "reflectivelyScan", NoClassPathScan.class).saveIn(hooks);
    redefine(TestSslUtils.class)
        .visit(
            MemberSubstitution.relaxed()
                .method(named("genKeyPair"))
                .replaceWith(KeyPairs.class.getMethod("next", KeyPairGenerator.class))
                .on(named("generateKeyPair")))
        .make()
        .saveIn(hooks);

    File servers = new File(args[0], "servers");
    replace(BrokerServer.class, BrokerView.class).saveIn(servers);
    replace(ControllerServer.class, ControllerView.class).saveIn(servers);
    advise(MetricsRegistry.class, "allMetrics", AddNodeMetrics.class).saveIn(servers);
    advise(LocalTieredStorage.class, "getHistory", AwaitEmptyCaches.class).saveIn(servers);
    for (Class<?> type : FINAL_CLASSES) {
      redefine(type)
          .modifiers(Modifier.PUBLIC | (type.getModifiers() & Modifier.STATIC))
          .make()
          .saveIn(servers);
    }
    Path services = Files.createDirectories(servers.toPath().resolve("META-INF/services"));
    Files.writeString(services.resolve(Extension.class.getName()), CurrentTest.class.getName());
  }

  /**
   * A class with the name and the public methods of the server, which passes all calls to a view.
   */
  private static DynamicType replace(Class<?> server, Class<?> view) throws NoSuchMethodException {
    Class<?>[] parameters = server.getConstructors()[0].getParameterTypes();
    DynamicType.Builder<?> builder =
        new ByteBuddy()
            .subclass(Object.class, ConstructorStrategy.Default.NO_CONSTRUCTORS)
            .name(server.getName())
            .implement(server.getInterfaces())
            .defineField(StandIn.HANDLER, InvocationHandler.class, Modifier.PRIVATE)
            .defineConstructor(Modifier.PUBLIC)
            .withParameters(parameters)
            .intercept(
                MethodCall.invoke(Object.class.getConstructor())
                    .andThen(
                        MethodCall.invoke(view.getMethod("handler", parameters))
                            .withAllArguments()
                            .setsField(named(StandIn.HANDLER))));
    for (Method method : server.getDeclaredMethods()) {
      if (method.getModifiers() == Modifier.PUBLIC) {
        builder =
            builder
                .defineMethod(method.getName(), method.getGenericReturnType(), Modifier.PUBLIC)
                .withParameters(method.getGenericParameterTypes())
                .intercept(InvocationHandlerAdapter.toField(StandIn.HANDLER));
      }
    }
    return builder.make();
  }

  private static DynamicType advise(Class<?> type, String method, Class<?> advice) {
    return redefine(type).visit(Advice.to(advice).on(named(method))).make();
  }

  private static DynamicType.Builder<?> redefine(Class<?> type) {
    return new ByteBuddy().with(TypeValidation.DISABLED).redefine(type, CLASS_PATH);
  }

  /** Finds a class whose package depends on the release. */
  private static Class<?> returnType(String brokerMethod) {
    return ReflectionSupport.findMethod(BrokerServer.class, brokerMethod)
        .orElseThrow()
        .getReturnType();
  }

  /** The tests default to a metadata.version that is still in development. */
  static final class ReleasedMetadataVersion {
    @Advice.OnMethodExit
    static void exit(@Advice.Return(readOnly = false) MetadataVersion version) {
      version = version.isProduction() ? version : MetadataVersion.latestProduction();
    }
  }

  /** The tests default to API versions that are still in development. */
  static final class ReleasedApiVersion {
    @Advice.OnMethodEnter
    static void enter(@Advice.Argument(value = 0, readOnly = false) boolean includeUnstable) {
      includeUnstable = false;
    }
  }

  /**
   * Each Connect worker would scan all jars for seconds, only to verify that their manifests list
   * all plugins.
   */
  static final class NoClassPathScan {
    @Advice.OnMethodExit
    static void exit(@Advice.Return(readOnly = false) boolean scans) {
      scans = false;
    }
  }

  static final class AwaitEmptyCaches {
    @Advice.OnMethodEnter
    static void enter() {
      ObjectStore.awaitEmptyCaches();
    }
  }

  /** The tests look for the metrics of all nodes in the registry of their JVM. */
  static final class AddNodeMetrics {
    @Advice.OnMethodExit
    static void exit(@Advice.Return(readOnly = false) Map<Object, Object> metrics) {
      metrics = MetricViews.yammerMetrics();
    }
  }
}
