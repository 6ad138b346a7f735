import java.io.ByteArrayInputStream;
import java.io.OutputStream;
import java.io.PrintStream;
import java.nio.charset.StandardCharsets;
import org.apache.zookeeper.ZooKeeperMain;
import org.apache.zookeeper.util.ServiceUtils;

/**
 * Runs the main class of zkCli.sh once for each line of standard input, and prints its exit code. That saves a JVM for each script.
 * A line has the script, then the arguments, all separated by tabs. A carriage return stands for a newline of the script.
 */
public class ZkCliScripts {
    static final class Exit extends Error {
        final int code;

        Exit(int code) {
            this.code = code;
        }
    }

    public static void main(String[] unused) {
        var runs = new java.util.Scanner(System.in, StandardCharsets.UTF_8).useDelimiter("\n");
        PrintStream codes = System.out;
        System.setOut(new PrintStream(OutputStream.nullOutputStream()));
        ServiceUtils.setSystemExitProcedure(code -> {
            throw new Exit(code);
        });
        while (runs.hasNext()) {
            String[] fields = runs.next().split("\t", -1);
            System.setIn(new ByteArrayInputStream(fields[0].replace('\r', '\n').getBytes(StandardCharsets.UTF_8)));
            codes.println(run(java.util.Arrays.copyOfRange(fields, 1, fields.length)));
        }
        System.exit(0);
    }

    static int run(String[] arguments) {
        try {
            ZooKeeperMain.main(arguments);
            throw new IllegalStateException("zkCli always exits");
        } catch (Exit exit) {
            return exit.code;
        } catch (java.io.IOException | InterruptedException | IllegalArgumentException uncaught) {
            // The JVM's exit code after an uncaught exception.
            return 1;
        }
    }
}
