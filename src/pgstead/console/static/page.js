// Keeps the page as the server tells it. All HTML is made there, where every text is escaped.
"use strict";

const SILENT = 6000; // the server says something at least every two seconds
const HIDDEN = 3000; // how often a tab that is not shown asks
const live = document.getElementById("live");
let events = null;
let heard = 0;
let again = null;

// Makes `old` like `fresh`, and leaves alone what is the same: focus, scrolling and selections stay.
function morph(old, fresh) {
  if (old.nodeType !== fresh.nodeType || old.nodeName !== fresh.nodeName) return old.replaceWith(fresh);
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name, value } of fresh.attributes)
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  for (const { name } of [...old.attributes])
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  children(old, fresh);
}

function children(old, fresh) {
  const log = old.nodeName === "PRE" && old.scrollTop + old.clientHeight >= old.scrollHeight - 4;
  const have = [...old.childNodes];
  const want = [...fresh.childNodes];
  want.forEach((one, place) => (have[place] ? morph(have[place], one) : old.append(one)));
  have.slice(want.length).forEach((one) => one.remove());
  if (log) old.scrollTop = old.scrollHeight;
}

function show(parts) {
  for (const [id, html] of Object.entries(parts)) {
    const fresh = document.createElement("template");
    fresh.innerHTML = html;
    children(document.getElementById(id), fresh.content);
  }
  const title = document.querySelector("[data-title]");
  if (title) document.title = title.dataset.title;
}

function say(state, words) {
  if (live.textContent !== words) live.textContent = words;
  document.body.dataset.connection = state;
}

function listen() {
  clearTimeout(again);
  events?.close();
  events = new EventSource(`events${location.search}`);
  heard = Date.now();
  events.onmessage = (message) => {
    heard = Date.now();
    say("live", "live");
    show(JSON.parse(message.data));
    // A browser opens six connections to a server at most: more tabs would leave none for a click.
    if (document.hidden) {
      events.close();
      again = setTimeout(listen, HIDDEN);
    }
  };
  events.addEventListener("beat", () => {
    heard = Date.now();
    say("live", "live");
  });
  events.onerror = lost;
}

async function lost() {
  events.close();
  say("lost", "Connection lost: trying again");
  try {
    const answer = await fetch("events?once", { cache: "no-store" });
    if (answer.status === 403)
      return say("lost", "This console has stopped: open the address that the new one has printed");
  } catch {
    // still away
  }
  again = setTimeout(listen, 1000);
}

setInterval(() => {
  if (events.readyState !== EventSource.CLOSED && Date.now() - heard > SILENT) lost();
}, 1000);

// A question is shown as a copy outside the parts, so that no update changes or closes it.
function ask(id) {
  document.querySelector("body > [data-frozen]")?.remove();
  let dialog = document.getElementById(id);
  if (dialog && "frozen" in dialog.dataset) {
    dialog = dialog.cloneNode(true);
    dialog.addEventListener("close", () => dialog.remove());
    document.body.prepend(dialog);
  }
  dialog?.showModal();
}

async function start(button) {
  const dialog = button.closest("dialog");
  const answer = dialog.querySelector(".answer");
  button.disabled = true;
  answer.textContent = "";
  try {
    const done = await fetch(`do/${button.dataset.start}`, {
      method: "POST",
      headers: { "Content-Type": "application/json", "X-Pgstead": "1" },
      body: JSON.stringify({ seen: button.dataset.seen }),
    });
    const said = await done.json();
    if (done.ok) {
      dialog.close();
      show(said);
      document.querySelector("[data-ask=log]").focus(); // it returns there when the log is closed
      ask("log");
    } else answer.textContent = said.error;
  } catch {
    answer.textContent = "The console does not answer. Check the cluster before you try again.";
  }
  button.disabled = false;
}

async function copy(button) {
  try {
    await navigator.clipboard.writeText(button.dataset.copy);
    button.dataset.copied = "";
    setTimeout(() => delete button.dataset.copied, 1500);
  } catch {
    getSelection().selectAllChildren(button.previousElementSibling);
  }
}

document.addEventListener("click", (event) => {
  const button = event.target.closest("button");
  if (event.target.nodeName === "DIALOG") event.target.close(); // beside its content
  if (!button) return;
  const { ask: id, start: kind, copy: text, close } = button.dataset;
  if (id !== undefined) ask(id);
  if (close !== undefined) button.closest("dialog").close();
  if (kind !== undefined) start(button);
  if (text !== undefined) copy(button);
});

// Dragging across the chart of the load opens that range, and a click opens the minutes around it.
let drag = null;

function shareOf(chart, event) {
  const box = chart.getBoundingClientRect();
  return Math.min(1, Math.max(0, (event.clientX - box.left) / box.width));
}

function select(from, to) {
  const selection = drag.chart.querySelector(".selection");
  selection.setAttribute("x", `${100 * Math.min(from, to)}%`);
  selection.setAttribute("width", `${100 * Math.abs(to - from)}%`);
}

document.addEventListener("pointerdown", (event) => {
  const chart = event.button === 0 && event.target.closest(".areas");
  drag = chart ? { chart, from: shareOf(chart, event) } : null;
});

document.addEventListener("pointermove", (event) => drag && select(drag.from, shareOf(drag.chart, event)));

document.addEventListener("pointercancel", () => {
  if (drag) select(0, 0);
  drag = null;
});

document.addEventListener("pointerup", (event) => {
  if (!drag) return;
  const [since, until] = [drag.chart.dataset.since, drag.chart.dataset.until].map(Number);
  const shares = [drag.from, shareOf(drag.chart, event)].sort((a, b) => a - b);
  const margin = shares[1] - shares[0] < 0.005 ? 0.025 : 0;
  const moment = (share) => since + share * (until - since);
  select(0, 0);
  drag = null;
  location.search = `since=${Math.floor(moment(shares[0] - margin))}&until=${Math.ceil(moment(shares[1] + margin))}`;
});

document.addEventListener("visibilitychange", listen);
listen();
