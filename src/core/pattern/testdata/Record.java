import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.StringJoiner;
import java.util.function.Supplier;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/**
 * Fills in the last three columns of results.txt: java -cp KAFKA_HOME/libs/re2j-1.8.jar Record.java
 * results.txt
 */
public class Record {
  public static void main(String[] arguments) throws Exception {
    Path file = Path.of(arguments[0]);
    List<String> lines = new ArrayList<>();
    for (String line : Files.readAllLines(file)) {
      lines.add(line.startsWith("#") ? line : withResults(line.split("\t", -1)));
    }
    Files.write(file, lines);
  }

  static String withResults(String[] columns) {
    String expression = columns[0], text = columns[1].replace("<LF>", "\n").replace("<CR>", "\r");
    return String.join(
        "\t",
        expression,
        columns[1],
        result(() -> Pattern.matches(expression, text)),
        result(() -> matches(Pattern.compile(expression).matcher(text), text)),
        result(() -> com.google.re2j.Pattern.matches(expression, text)));
  }

  static String result(Supplier<Object> match) {
    try {
      return match.get().toString();
    } catch (java.util.regex.PatternSyntaxException
        | com.google.re2j.PatternSyntaxException error) {
      return "invalid";
    }
  }

  static String matches(Matcher matcher, String text) {
    StringJoiner matches = new StringJoiner(" ", "[", "]");
    while (matcher.find()) {
      StringJoiner groups = new StringJoiner(",");
      for (int group = 0; group <= matcher.groupCount(); group++) {
        int start = matcher.start(group);
        groups.add(start < 0 ? "-" : bytes(text, start) + ".." + bytes(text, matcher.end(group)));
      }
      matches.add(groups.toString());
    }
    return matches.toString();
  }

  static int bytes(String text, int end) {
    return text.substring(0, end).getBytes(StandardCharsets.UTF_8).length;
  }
}
