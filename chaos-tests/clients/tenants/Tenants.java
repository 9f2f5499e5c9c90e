import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.Statement;

/** Tenants.java SESSIONS: one session per tenant, until standard input ends or an error occurs. */
public class Tenants {
    static volatile boolean stop;

    static void runTenant(String tenant) {
        String url = "jdbc:postgresql://" + System.getenv("PGHOST") + ":" + System.getenv("PGPORT") + "/postgres";
        try (Connection connection = DriverManager.getConnection(url, "postgres", System.getenv("PGPASSWORD"));
                Statement setup = connection.createStatement();
                PreparedStatement insert = connection.prepareStatement("INSERT INTO orders VALUES (?)");
                PreparedStatement count = connection.prepareStatement("SELECT count(*) FROM orders")) {
            setup.execute("SET ROLE app; SET search_path = shop; SET app.tenant = '" + tenant + "'");
            for (int number = 1; !stop; number++) {
                connection.setAutoCommit(number % 2 == 0);
                insert.setInt(1, number);
                insert.executeUpdate();
                try (ResultSet rows = count.executeQuery()) {
                    rows.next();
                    if (rows.getInt(1) != number) {
                        throw new IllegalStateException(tenant + " sees " + rows.getInt(1) + " rows instead of " + number);
                    }
                }
                if (!connection.getAutoCommit()) {
                    connection.commit();
                }
                Thread.sleep(50);
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    public static void main(String[] arguments) throws Exception {
        for (int index = 0; index < Integer.parseInt(arguments[0]); index++) {
            String tenant = "jdbc-" + index;
            new Thread(() -> runTenant(tenant)).start();
        }
        System.in.readAllBytes();
        stop = true;
    }
}
