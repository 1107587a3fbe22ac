// The search takes a leading minus for "without this word", so `--accept-loss` would find nothing.
// This asks for all words of an option instead: `+accept +loss`.
{
  const required = (option) => option.replace(/-+/g, " +");
  const post = Worker.prototype.postMessage;
  Worker.prototype.postMessage = function (message) {
    const isQuery = typeof message.data === "string";
    const data = isQuery ? message.data.replace(/--\w+(-\w+)*/g, required) : message.data;
    post.call(this, { ...message, data });
  };
}
