import com.sun.net.httpserver.HttpServer;
import java.io.FileWriter;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.util.concurrent.Executors;
import java.util.concurrent.locks.LockSupport;

/** Finishes its work in a shutdown hook, after which the JVM exits with status 143. */
public class Server {
    public static void main(String[] args) throws IOException {
        var address = new InetSocketAddress(System.getenv("HOST"), Integer.parseInt(System.getenv("PORT")));
        var server = HttpServer.create(address, 0);
        server.setExecutor(Executors.newCachedThreadPool());
        server.createContext("/", exchange -> {
            LockSupport.parkNanos(200_000_000);
            exchange.sendResponseHeaders(200, 2);
            exchange.getResponseBody().write("ok".getBytes());
            exchange.close();
        });
        Runtime.getRuntime().addShutdownHook(new Thread(() -> {
            note("stopping");
            server.stop(0);
            LockSupport.parkNanos(1_000_000_000);
            note("finished");
        }));
        note("started");
        server.start();
    }

    static void note(String event) {
        try (var journal = new FileWriter(System.getenv("JOURNAL") + "/" + ProcessHandle.current().pid(), true)) {
            journal.write(event + "\n");
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }
}
