package upstream;

import static net.bytebuddy.matcher.ElementMatchers.isDeclaredBy;
import static net.bytebuddy.matcher.ElementMatchers.isPublic;
import static net.bytebuddy.matcher.ElementMatchers.not;

import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.lang.reflect.ParameterizedType;
import java.lang.reflect.Type;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;
import net.bytebuddy.ByteBuddy;
import net.bytebuddy.dynamic.scaffold.subclass.ConstructorStrategy;
import net.bytebuddy.implementation.InvocationHandlerAdapter;
import org.junit.platform.commons.support.ReflectionSupport;
import org.objenesis.ObjenesisStd;
import scala.Option;
import scala.jdk.javaapi.CollectionConverters;

/**
 * Creates objects that have the type of a part of a Java node, and pass each call to a {@link
 * View}.
 */
final class StandIn {
  static final String HANDLER = "handler";
  private static final Map<Class<?>, Class<?>> SUBCLASSES = new ConcurrentHashMap<>();
  private static final ObjenesisStd OBJENESIS = new ObjenesisStd();

  static <T> T of(Class<T> type, View view) {
    return withHandler(type, handler(view));
  }

  /** Passes each call to the current object of the supplier. */
  static <T> T forwarding(Class<T> type, Supplier<T> target) {
    return withHandler(
        type,
        (self, method, arguments) ->
            ReflectionSupport.invokeMethod(method, target.get(), arguments));
  }

  static InvocationHandler handler(View view) {
    return (self, called, arguments) -> {
      for (Method method : view.getClass().getMethods()) {
        if (method.getName().equals(called.getName())
            && Arrays.equals(method.getParameterTypes(), called.getParameterTypes())) {
          return convert(
              ReflectionSupport.invokeMethod(method, view, arguments),
              called.getGenericReturnType());
        }
      }
      throw CurrentTest.unsupported(
          called.getDeclaringClass().getSimpleName() + "." + called.getName());
    };
  }

  /** Converts the result of a view to the type that Apache Kafka declares. */
  private static Object convert(Object value, Type declared) {
    Type element =
        declared instanceof ParameterizedType generic
            ? generic.getActualTypeArguments()[0]
            : Object.class;
    Type raw = declared instanceof ParameterizedType generic ? generic.getRawType() : declared;
    if (value instanceof View view) {
      return of((Class<?>) raw, view);
    }
    if (value instanceof Optional<?> optional) {
      Optional<?> converted = optional.map(present -> convert(present, element));
      return raw == Option.class ? Option.apply(converted.orElse(null)) : converted;
    }
    if (value instanceof List<?> list) {
      List<?> converted = list.stream().map(item -> convert(item, element)).toList();
      return raw.getTypeName().startsWith("scala.")
          ? CollectionConverters.asScala(converted).toSeq()
          : converted;
    }
    if (value instanceof Map<?, ?> map && raw == Properties.class) {
      Properties properties = new Properties();
      properties.putAll(map);
      return properties;
    }
    return value;
  }

  private static <T> T withHandler(Class<T> type, InvocationHandler handler) {
    Class<?> subclass =
        SUBCLASSES.computeIfAbsent(
            type,
            parent ->
                new ByteBuddy()
                    .subclass(parent, ConstructorStrategy.Default.NO_CONSTRUCTORS)
                    .defineField(HANDLER, InvocationHandler.class, Modifier.PUBLIC)
                    .method(isPublic().and(not(isDeclaredBy(Object.class))))
                    .intercept(InvocationHandlerAdapter.toField(HANDLER).withoutMethodCache())
                    .make()
                    .load(StandIn.class.getClassLoader())
                    .getLoaded());
    try {
      Object instance = OBJENESIS.newInstance(subclass);
      subclass.getField(HANDLER).set(instance, handler);
      return type.cast(instance);
    } catch (ReflectiveOperationException error) {
      throw new IllegalStateException(error);
    }
  }
}
