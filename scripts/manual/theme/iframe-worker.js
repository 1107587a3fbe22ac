// Browsers start no web worker for a page that was opened as a file, and the search needs one.
// This runs the worker's script in a hidden frame. The theme's offline plugin looks for this file's
// name; without it, pages would load such a script from the internet.
if (location.protocol === "file:") {
  window.Worker = class extends EventTarget {
    constructor(url) {
      super();
      const frame = document.createElement("iframe");
      frame.hidden = true;
      document.body.append(frame);
      const scope = frame.contentWindow;
      scope.postMessage = (data) => this.dispatchEvent(new MessageEvent("message", { data }));
      const script = scope.document.createElement("script");
      script.src = url;
      this.started = new Promise((resolve) => (script.onload = () => resolve(scope)));
      // Indexing blocks the page for a moment, so it waits until the search is opened.
      const start = () => scope.document.body.append(script);
      document.getElementById("__search").addEventListener("change", start, { once: true });
    }

    postMessage(data) {
      this.started.then((scope) => scope.dispatchEvent(new MessageEvent("message", { data })));
    }
  };
}
