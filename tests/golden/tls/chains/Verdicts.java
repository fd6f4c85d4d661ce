import java.io.*;
import java.security.KeyStore;
import java.security.cert.*;
import java.util.*;
import javax.net.ssl.*;

/**
 * Prints for each chain whether the trust manager of Java accepts it from a client and from a
 * server, a year from now.
 */
public class Verdicts {
  static X509Certificate[] read(File file) throws Exception {
    var certificates =
        CertificateFactory.getInstance("X.509").generateCertificates(new FileInputStream(file));
    return certificates.toArray(new X509Certificate[0]);
  }

  public static void main(String[] arguments) throws Exception {
    var roots = KeyStore.getInstance("JKS");
    roots.load(null, null);
    for (var root : read(new File("roots.pem")))
      roots.setCertificateEntry(root.getSubjectX500Principal().getName(), root);
    var parameters = new PKIXBuilderParameters(roots, null);
    parameters.setRevocationEnabled(false);
    parameters.setDate(new Date(System.currentTimeMillis() + 365 * 86_400_000L));
    var factory = TrustManagerFactory.getInstance("PKIX");
    factory.init(new CertPathTrustManagerParameters(parameters));
    var trust = (X509TrustManager) factory.getTrustManagers()[0];
    for (var name : new TreeSet<>(List.of(new File(".").list()))) {
      if (!name.endsWith(".pem") || name.equals("roots.pem")) continue;
      var line = new StringBuilder(name.replace(".pem", ""));
      try {
        trust.checkClientTrusted(read(new File(name)), "RSA");
        line.append(" client");
      } catch (CertificateException refused) {
        // The line lists only the accepted sides.
      }
      try {
        trust.checkServerTrusted(read(new File(name)), "ECDHE_RSA");
        line.append(" server");
      } catch (CertificateException refused) {
        // As above.
      }
      System.out.println(line);
    }
  }
}
