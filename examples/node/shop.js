// Reads a secret, and queries PostgreSQL with accounts that it replaces before they expire.
// docs/guides/clients/node.md shows how to run it.
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import createClient from "node-vault";
import pg from "pg";

const { env } = process;
const vault = createClient({
  endpoint: env.VAULT_ADDR,
  requestOptions: { ca: env.VAULT_CACERT && readFileSync(env.VAULT_CACERT), timeout: 15_000 },
});
let token, account, apiKey, pool;

// Never log a whole error: that of a failed connection contains the request, with its token.
const report = (what) => (error) => console.error(`${what}: ${error.message || error.code}`);

/** The lifetime of a token or an account. `renew` returns the remaining seconds. */
class Lease {
  constructor(seconds, renew) {
    this.renew = renew;
    this.margin = seconds / 3;
    this.schedule(seconds);
  }

  schedule(seconds) {
    this.due = Date.now() + (seconds - this.margin) * 1000;
  }

  /** Renews the lease if that is due. Returns false if it is time for a new one. */
  async keep() {
    if (Date.now() < this.due) return true;
    const seconds = await this.renew().catch(report("renewal failed"));
    if (!seconds || seconds < 1.5 * this.margin) return false; // Near the max TTL, renewals get shorter.
    this.schedule(seconds);
    return true;
  }
}

async function login() {
  const method = env.VAULT_AUTH_METHOD ?? "approle";
  const { auth } = await vault.write(
    `auth/${method}/login`,
    method === "kubernetes"
      ? { role: "shop", jwt: readFileSync(env.VAULT_JWT_FILE, "utf8") } // Kubernetes replaces it regularly.
      : { role_id: env.VAULT_ROLE_ID, secret_id: env.VAULT_SECRET_ID },
  );
  vault.token = auth.client_token;
  return new Lease(auth.lease_duration, async () => (await vault.tokenRenewSelf()).auth.lease_duration);
}

async function connect() {
  const { data, lease_id, lease_duration } = await vault.read("database/creds/reader");
  const old = pool;
  pool = new pg.Pool({ user: data.username, password: data.password }); // It reads PGHOST and PGDATABASE.
  pool.on("error", report("idle connection lost"));
  if (old) setTimeout(() => old.end(), 5000).unref(); // Queries may still wait for its connections.
  console.log(`using the account ${data.username}`);
  return new Lease(lease_duration, async () => (await vault.renew({ lease_id })).lease_duration);
}

async function refresh() {
  if (!(await token?.keep())) {
    token = await login();
    account = undefined; // A lease ends with the token that created it.
  }
  if (!(await account?.keep())) {
    apiKey = (await vault.read("secret/data/shop/config")).data.data.api_key;
    if (!apiKey) throw new Error("secret/shop/config has no api_key");
    account = await connect();
  }
}

/** Stands for your application. It can use `pool` and `apiKey`, but must not keep copies of them. */
async function work() {
  const { rows } = await pool.query("SELECT count(*) FROM products");
  console.log(`${rows[0].count} products`);
}

let running = true;
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => (running = false));

async function repeat(task, milliseconds, failure) {
  for (; running; await sleep(milliseconds)) await task().catch(report(failure));
}

try {
  await refresh();
  await Promise.all([repeat(refresh, 2000, "will retry"), repeat(work, 1000, "query failed")]);
  await pool.end();
  await vault.tokenRevokeSelf(); // This also drops the database account.
} catch (error) {
  report("stopped")(error);
  process.exitCode = 1;
}
