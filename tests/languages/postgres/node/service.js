// Stores each order through the default pool of node-postgres. With --listen, it handles the pool's `error` event.
const http = require("node:http");
const { Pool } = require("pg");

const pool = new Pool({ connectionString: process.env.DATABASE_URL });
if (process.argv.includes("--listen")) pool.on("error", (error) => console.error(error.message));

http
  .createServer(async (request, response) => {
    if (request.method !== "POST") return response.writeHead(404).end();
    try {
      await pool.query("insert into orders values ($1)", [request.url]);
      response.writeHead(201).end();
    } catch (error) {
      response.writeHead(500).end(error.message);
    }
  })
  .listen(process.env.PORT, "127.0.0.1");
