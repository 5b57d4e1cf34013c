import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.util.ArrayList;

/** After GET /leak, retains 1 MiB more each second. After GET /fail, counts errors. */
public class Service {
    static volatile boolean leaking, failing;
    static volatile int succeeded, failed;

    public static void main(String[] args) throws Exception {
        var server = HttpServer.create(new InetSocketAddress(args[0], Integer.parseInt(args[1])), 0);
        server.createContext("/", exchange -> {
            leaking |= exchange.getRequestURI().getPath().equals("/leak");
            failing |= exchange.getRequestURI().getPath().equals("/fail");
            var body = ("work_total{code=\"200\"} " + succeeded + "\nwork_total{code=\"500\"} " + failed + "\n").getBytes();
            exchange.sendResponseHeaders(200, body.length);
            exchange.getResponseBody().write(body);
            exchange.close();
        });
        server.start();
        System.gc(); // frees the compiler that ran this source file
        for (var retained = new ArrayList<byte[]>(); ; Thread.sleep(31)) {
            succeeded++;
            if (failing) failed++;
            if (leaking) retained.add(new byte[32 << 10]);
        }
    }
}
