package upstream;

import java.io.IOException;
import java.io.ObjectInputStream;
import java.io.ObjectOutputStream;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.security.KeyPair;
import java.security.KeyPairGenerator;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Keeps RSA keys in files for all tests. Each test cluster generates some, which takes more CPU
 * time than most tests.
 */
public final class KeyPairs {
  private static final AtomicInteger IN_USE = new AtomicInteger();

  /** The keys of one test are all different. */
  public static KeyPair next(KeyPairGenerator generator)
      throws IOException, ClassNotFoundException {
    if (!generator.getAlgorithm().equals("RSA")) {
      return generator.genKeyPair();
    }
    Path file =
        Path.of(System.getProperty("upstream.keys"), String.valueOf(IN_USE.getAndIncrement()));
    if (!Files.exists(file)) {
      Path temporary = Files.createTempFile(Files.createDirectories(file.getParent()), null, null);
      try (var out = new ObjectOutputStream(Files.newOutputStream(temporary))) {
        out.writeObject(generator.genKeyPair());
      }
      Files.move(temporary, file, StandardCopyOption.ATOMIC_MOVE);
    }
    try (var in = new ObjectInputStream(Files.newInputStream(file))) {
      return (KeyPair) in.readObject();
    }
  }

  static void releaseAll() {
    IN_USE.set(0);
  }
}
