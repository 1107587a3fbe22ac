async function runOnce(key, work) {
  const client = await pool.connect();
  const routines = [];
  const note = (message) => routines.push(message.routine);
  client.on("notice", note).on("error", note); // the pool does not listen to a client that is in use
  try {
    await client.query("BEGIN");
    if ((await client.query("SELECT is_new_request($1)", [key])).rows[0].is_new_request) await work(client);
    await client.query("COMMIT");
  } catch (error) {
    client.release(error); // closes the connection, on which a statement may still run after `query_timeout`
    throw error;
  }
  client.off("notice", note).off("error", note).release();
  if (routines.includes("SyncRepWaitForLSN")) throw new Error("no standby has confirmed the commit");
}
