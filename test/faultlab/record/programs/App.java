import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.Closeable;
import java.io.FileInputStream;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayDeque;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;

/** A small HTTP service for the fault lab, without metrics. GET /set/NAME/N sets the size of a fault. */
public class App {
  static final Map<String, Integer> level = new ConcurrentHashMap<>(Map.of("latency", 0, "errors", 0));
  static final Map<String, ArrayDeque<Object>> held = Map.of("heap", new ArrayDeque<>(), "files", new ArrayDeque<>());
  static volatile byte[] garbage;

  static synchronized void set(String name, int n) throws IOException {
    level.put(name, n);
    var list = held.get(name);
    if (list == null) return;
    while (list.size() < n) list.push(name.equals("heap") ? new byte[64 << 10] : new FileInputStream("/dev/null"));
    while (list.size() > n) if (list.pop() instanceof Closeable file) file.close();
  }

  static void work() throws IOException, InterruptedException {
    Thread.sleep((long) (level.get("latency") * (0.8 + 0.4 * Math.random())));
    if (Math.random() * 1000 < level.get("errors")) throw new IOException("request failed");
    garbage = new byte[400 << 10];
    Files.delete(Files.writeString(Path.of("scratch" + Thread.currentThread().getName()), "order"));
  }

  static void handle(HttpExchange exchange) throws IOException {
    var path = exchange.getRequestURI().getPath().split("/");
    int status = 200;
    try {
      if (path[1].equals("set")) set(path[2], Integer.parseInt(path[3]));
      else work();
    } catch (IOException | InterruptedException e) {
      System.err.println("ERROR " + e.getMessage());
      status = 500;
    }
    exchange.getRequestBody().close();
    exchange.sendResponseHeaders(status, -1);
    exchange.close();
  }

  public static void main(String[] args) throws IOException {
    var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(args[0])), 64);
    server.createContext("/", App::handle);
    server.setExecutor(Executors.newCachedThreadPool());
    server.start();
  }
}
