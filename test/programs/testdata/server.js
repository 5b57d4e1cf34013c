const { appendFileSync } = require("node:fs");
const { createServer } = require("node:http");

const note = (event) => appendFileSync(`${process.env.JOURNAL}/${process.pid}`, `${event}\n`);
const server = createServer((_, response) => setTimeout(() => response.end("ok"), 200));

process.on("SIGTERM", () => {
  note("stopping");
  server.close();
  setTimeout(() => {
    note("finished");
    process.exit();
  }, 1000);
});
note("started");
server.listen(process.env.PORT, process.env.HOST);
