// Follows the snippets, which make `pool` and `runOnce`.
async function run(text) {
  const [, key, statement] = text.match(/^once (\S+) (.*)/) ?? [];
  if (!key) return (await pool.query({ text, rowMode: "array" })).rows[0][0];
  await runOnce(key, (client) => client.query(statement));
  return "done";
}

(async () => {
  for await (const text of require("readline").createInterface({ input: process.stdin })) {
    try {
      console.log(`ok ${await run(text)}`);
    } catch (error) {
      console.log(`error ${error.message.replace(/\s+/g, " ")}`);
    }
  }
})();
