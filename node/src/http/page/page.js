// Keeps the page current. The daemon renders everything: this script fetches the page again, and applies the differences.

/** Interval of the requests. The daemon needs three seconds to notice a lost majority. */
const INTERVAL_MS = 500;
/** Interval of the requests in a hidden tab, which shows only its title. */
const HIDDEN_INTERVAL_MS = 5000;
/** Time without an answer after which the page counts as outdated. */
const SILENCE_MS = 4500;
/** Maximum duration of a request. The daemon has the same limit. */
const TIMEOUT_MS = 10000;

const page = /** @type {HTMLElement} */ (document.getElementById("page"));
const notice = /** @type {HTMLElement} */ (document.getElementById("silence"));
const search = /** @type {HTMLInputElement} */ (document.getElementById("q"));

let shown = { tag: '""', title: document.title, at: new Date() };
let request = new AbortController();
let timer = 0;
let failures = 0;

/**
 * Returns the identity of a node among its siblings. A row belongs to the object of its first link. Nodes with the same
 * identity match in their order.
 * @param {Node} node
 */
function identity(node) {
  if (!(node instanceof Element)) return node.nodeName;
  const link = node.matches("tr, li") ? node.querySelector("a")?.search : "";
  return `${node.nodeName} ${node.id} ${link}`;
}

/**
 * Makes a node equal to its new version. Nodes stay where possible, and so do focus, selection and scroll position.
 * @param {Node} node
 * @param {Node} wanted
 */
function morph(node, wanted) {
  if (node.isEqualNode(wanted)) return;
  if (!(node instanceof Element && wanted instanceof Element)) {
    node.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (name !== "open" && !wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  }
  const unused = [...node.childNodes];
  const children = [...wanted.childNodes].map((child) => {
    const index = unused.findIndex((old) => identity(old) === identity(child));
    if (index < 0) return child;
    const [old] = unused.splice(index, 1);
    morph(old, child);
    return old;
  });
  for (const old of unused) old.remove();
  for (const [index, child] of children.entries()) {
    if (node.childNodes[index] !== child) node.insertBefore(child, node.childNodes[index] ?? null);
  }
}

/**
 * Shows times in the reader's zone, and without today's date.
 * @param {Document} root
 */
function localize(root) {
  for (const element of root.querySelectorAll("time")) {
    const time = new Date(element.dateTime);
    const isToday = time.toDateString() === new Date().toDateString();
    element.title = element.dateTime;
    element.textContent = isToday ? time.toLocaleTimeString() : time.toLocaleString();
  }
}

/** @param {Response} response */
async function show(response) {
  if (response.status !== 304) {
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    const content = fresh.getElementById("page");
    if (!content) throw new Error(`the answer has the status ${response.status}`);
    const focused = document.activeElement;
    localize(fresh);
    morph(page, content);
    // An element loses the focus when it moves.
    if (focused instanceof HTMLElement && focused !== document.activeElement) focused.focus({ preventScroll: true });
    shown = { ...shown, tag: response.headers.get("ETag") ?? '""', title: fresh.title };
  }
  shown.at = new Date();
  if (document.title !== shown.title) document.title = shown.title;
  notice.textContent = "";
}

function showSilence() {
  document.title = "no answer from pontoond – Pontoon";
  notice.textContent ||=
    `pontoond does not answer. This page shows the state of ${shown.at.toLocaleString()}, and keeps trying. ` +
    "Check your connection to the host, and run systemctl status pontoond there.";
}

/** Fetches the page at once, and then at each interval. */
async function update() {
  clearTimeout(timer);
  request.abort();
  const own = new AbortController();
  request = own;
  const started = performance.now();
  const limits = [setTimeout(showSilence, SILENCE_MS), setTimeout(() => own.abort(), TIMEOUT_MS)];
  try {
    await show(await fetch(location.href, { headers: { "If-None-Match": shown.tag }, signal: own.signal }));
    failures = 0;
  } catch {
    // A browser ends its requests when the host's interfaces change, so one failure means nothing.
    if (request === own && ++failures > 1) showSilence();
  }
  limits.forEach(clearTimeout);
  const interval = document.hidden ? HIDDEN_INTERVAL_MS : INTERVAL_MS;
  if (request === own) timer = setTimeout(update, started + interval - performance.now());
}

search.addEventListener("input", () => {
  const address = `/search?${new URLSearchParams({ q: search.value })}`;
  history[location.pathname === "/search" ? "replaceState" : "pushState"](null, "", address);
  update();
});
addEventListener("popstate", () => {
  search.value = new URLSearchParams(location.search).get("q") ?? "";
  update();
});
addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target === search || event.ctrlKey || event.metaKey) return;
  event.preventDefault();
  search.focus();
  search.select();
});
document.addEventListener("visibilitychange", update);

localize(document);
timer = setTimeout(update, INTERVAL_MS);
