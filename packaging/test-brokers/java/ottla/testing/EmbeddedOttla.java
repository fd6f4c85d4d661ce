package ottla.testing;

import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;

/**
 * Runs a cluster for the tests of a class. Test methods receive it as a parameter of type {@link
 * OttlaCluster}.
 */
@Target(ElementType.TYPE)
@Retention(RetentionPolicy.RUNTIME)
@Inherited
@ExtendWith(OttlaExtension.class)
public @interface EmbeddedOttla {
  /** Number of brokers. */
  int nodes() default 1;

  /** Settings of the form "key=value", with keys of server.properties. */
  String[] settings() default {};

  /**
   * System property that contains the addresses of the brokers while the tests run. The default is
   * the one that Spring Boot reads.
   */
  String bootstrapServersProperty() default "spring.kafka.bootstrap-servers";
}
