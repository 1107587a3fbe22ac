// Follows the snippet, which makes `pool`.
(async () => {
  for await (const text of require("readline").createInterface({ input: process.stdin })) {
    try {
      console.log(`ok ${(await pool.query({ text, rowMode: "array" })).rows[0][0]}`);
    } catch (error) {
      console.log(`error ${error.message.replace(/\s+/g, " ")}`);
    }
  }
})();
