import java.io.*;
import java.nio.charset.StandardCharsets;
import java.sql.*;

class Loop {
    // SNIPPET

    public static void main(String[] arguments) throws IOException {
        var lines = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        var out = new PrintStream(System.out, true, StandardCharsets.UTF_8);
        Connection held = null;
        for (String line; (line = lines.readLine()) != null; ) {
            try {
                if (line.startsWith("once ")) {
                    var request = line.split(" ", 3);
                    runOnce(request[1], connection -> connection.createStatement().execute(request[2]));
                    out.println("ok done");
                    continue;
                }
                if (held == null || held.isClosed()) held = connect();
                try (var statement = held.prepareStatement(line); var rows = statement.executeQuery()) {
                    rows.next();
                    out.println("ok " + rows.getString(1));
                }
            } catch (SQLException error) {
                out.println("error " + error.toString().replaceAll("\\s+", " "));
            }
        }
    }
}
