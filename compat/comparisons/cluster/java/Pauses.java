import java.util.Arrays;

/** The longest time in which a partition made no progress. */
final class Pauses {
  private final long[] lastNs = new long[Load.PARTITIONS];
  private long longestNs;

  Pauses() {
    Arrays.fill(lastNs, System.nanoTime());
  }

  synchronized void progress(int partition) {
    long nowNs = System.nanoTime();
    longestNs = Math.max(longestNs, nowNs - lastNs[partition]);
    lastNs[partition] = nowNs;
  }

  /**
   * Returns the longest pause since the previous call in milliseconds, including a pause that has
   * not ended.
   */
  synchronized long take() {
    long nowNs = System.nanoTime();
    for (long ns : lastNs) {
      longestNs = Math.max(longestNs, nowNs - ns);
    }
    long longestMs = longestNs / 1_000_000;
    longestNs = 0;
    return longestMs;
  }
}
