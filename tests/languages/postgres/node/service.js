// Stores each order through the default pool of node-postgres. With --listen, it handles the pool's `error` event.
const http = require("node:http");
const { Pool } = require("pg");

const pool = new Pool({ connectionString: process.env.DATABASE_URL });
if (process.argv.includes("--listen")) pool.on("error", (error) => console.error(error.message));

// Without the listener, only the loss of an idle connection ends the process. A pool's sole connection may be in use.
const openSpareConnections = () => Promise.all([pool.query("select 1"), pool.query("select 1")]);
let spares = process.argv.includes("--listen") ? [] : null;

http
  .createServer(async (request, response) => {
    if (request.method !== "POST") return response.writeHead(404).end();
    try {
      await (spares ??= openSpareConnections());
      await pool.query("insert into orders values ($1)", [request.url]);
      response.writeHead(201).end();
    } catch (error) {
      response.writeHead(500).end(error.message);
    }
  })
  .listen(process.env.PORT, "127.0.0.1");
