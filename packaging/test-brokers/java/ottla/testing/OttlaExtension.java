package ottla.testing;

import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;

/** The JUnit extension of {@link EmbeddedOttla}. */
final class OttlaExtension implements BeforeAllCallback, AfterAllCallback, ParameterResolver {
  /** A cluster, and the value that its system property had before. */
  private record Started(OttlaCluster cluster, String property, String previousValue) {}

  @Override
  public void beforeAll(ExtensionContext context) {
    // A nested class without the annotation uses the cluster of its enclosing class.
    AnnotationSupport.findAnnotation(context.getTestClass(), EmbeddedOttla.class)
        .ifPresent(options -> {
          var cluster = OttlaCluster.start(options.nodes(), options.settings());
          String property = options.bootstrapServersProperty();
          store(context)
              .put(
                  Started.class,
                  new Started(
                      cluster, property, System.setProperty(property, cluster.bootstrapServers())));
        });
  }

  @Override
  public void afterAll(ExtensionContext context) {
    Started started = store(context).remove(Started.class, Started.class);
    if (started == null) {
      return;
    }
    if (started.previousValue() == null) {
      System.clearProperty(started.property());
    } else {
      System.setProperty(started.property(), started.previousValue());
    }
    started.cluster().close();
  }

  @Override
  public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
    return parameter.getParameter().getType() == OttlaCluster.class
        && store(context).get(Started.class) != null;
  }

  @Override
  public OttlaCluster resolveParameter(ParameterContext parameter, ExtensionContext context) {
    return store(context).get(Started.class, Started.class).cluster();
  }

  private static ExtensionContext.Store store(ExtensionContext context) {
    return context.getStore(ExtensionContext.Namespace.create(OttlaExtension.class));
  }
}
