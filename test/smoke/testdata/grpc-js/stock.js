// A gRPC service and its client. Usage: stock.js serve ADDRESS RELEASE, or stock.js call ADDRESS.
// The release "bad" passes its health check and fails all other calls.
const grpc = require("@grpc/grpc-js");

const [mode, address, release] = process.argv.slice(2);
const raw = (bytes) => bytes;
const serving = Buffer.from([8, 1]);

if (mode === "serve") {
  const server = new grpc.Server();
  const handle = (path, error) => server.register(path, (_, done) => done(error, serving), raw, raw, "unary");
  handle("/grpc.health.v1.Health/Check", null);
  handle("/stock.Stock/Get", release === "bad" ? { code: grpc.status.INTERNAL } : null);
  server.bindAsync(address, grpc.ServerCredentials.createInsecure(), (error) => {
    if (error) throw error;
  });
} else {
  // Calls over one channel until its input ends, and then prints the successes and failures.
  const client = new grpc.Client(address, grpc.credentials.createInsecure());
  const counts = [0, 0];
  const count = (error) => counts[error ? 1 : 0]++;
  const timer = setInterval(() => client.makeUnaryRequest("/stock.Stock/Get", raw, raw, serving, count), 100);
  process.stdin.resume().on("end", () => clearInterval(timer));
  process.on("exit", () => console.log(counts.join(" ")));
}
