// Runs a program several times in the same JVM, because loading and compiling Kafka's classes takes most of the CPU time of a start.
//
// For each run, the standard input contains three lines: the arguments, separated by tabs, the path of the log file, and a stop command.
// After the program has stopped, this class prints "stopped". The JVM exits if the program fails.

import java.io.BufferedReader;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import java.util.concurrent.Callable;

public final class ReusedJvm {
    private static volatile OutputStream log = System.err;

    private ReusedJvm() {
    }

    public interface Program {
        /** Starts, waits for `stopCommand`, and shuts down. The command is null if the standard input has ended. */
        void run(String[] args, Callable<String> stopCommand) throws Exception;
    }

    /** Runs the program until the standard input ends. Never returns. */
    public static void serve(Program program) {
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        PrintStream replies = System.out;
        redirectToLog();
        try {
            for (String args = commands.readLine(); args != null; args = commands.readLine()) {
                log = new FileOutputStream(commands.readLine(), true);
                program.run(args.split("\t"), commands::readLine);
                log.close();
                replies.println("stopped");
            }
        } catch (Throwable failure) {
            failure.printStackTrace();
        }
        Runtime.getRuntime().halt(1);
    }

    /** Log4j captures System.err once, so all runs share one stream that forwards to the current log file. */
    private static void redirectToLog() {
        PrintStream stream = new PrintStream(new OutputStream() {
            @Override
            public void write(int b) throws IOException {
                log.write(b);
            }

            @Override
            public void write(byte[] buffer, int offset, int length) throws IOException {
                log.write(buffer, offset, length);
            }
        });
        System.setOut(stream);
        System.setErr(stream);
    }
}
