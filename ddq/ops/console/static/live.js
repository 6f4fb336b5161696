// Watches the updates that htmx makes, and warns when the page is out of date.
"use strict";

(() => {
  // A hanging process reports no error until a timeout. Updates come every 3 s at most.
  const AGE_MAX_MS = 10_000;
  const banner = document.getElementById("outdated");
  const footer = document.getElementById("connection");
  const page = () => document.getElementById("live");
  // Updates wait during a selection: they could put another task behind a checked box.
  const isPaused = () => document.querySelector("input[form=selection]:checked") !== null;
  const SILENT = { heading: "The console does not answer", cause: "" };
  const WAITING = { heading: "Waiting for an update", cause: "" };
  let updatedMs = Date.now();
  let failure = null;

  // A screen reader announces each write, even of the same text.
  const write = (element, text) => {
    if (element.textContent !== text) element.textContent = text;
  };
  const show = () => {
    const updates = page().hasAttribute("hx-get");
    const isOld = updates && Date.now() - updatedMs > AGE_MAX_MS;
    const problem = failure ?? (isOld ? WAITING : null);
    const paused = isPaused() && !failure;
    const since = `Not updated since ${new Date(updatedMs).toISOString().slice(0, 19).replace("T", " ")} UTC.`;
    banner.hidden = !problem && !paused;
    banner.className = paused ? "paused" : "";
    if (!banner.hidden) {
      write(banner.firstElementChild, paused ? "Updates wait while tasks are selected" : problem.heading);
      write(banner.lastElementChild, paused ? since : `${since} ${problem.cause}`);
    }
    const isLive = updates && banner.hidden && !page().hasAttribute("data-failed");
    footer.className = isLive ? "live" : "";
    write(footer, isLive ? "Live" : "");
  };

  document.addEventListener("htmx:before:request", (event) => {
    if (document.hidden && event.detail.ctx.sourceElement === page()) event.preventDefault();
  });
  // An outage leaves the page as it is, with what was read and typed, under the warning.
  document.addEventListener("htmx:after:request", (event) => {
    const { request, response, select, text } = event.detail.ctx;
    const isFromProxy = select && text && !text.includes('<main id="live"');
    failure = null;
    if (request.method !== "GET" || (response.status < 500 && !isFromProxy)) return;
    const error = new DOMParser().parseFromString(text, "text/html").querySelector("#live[data-failed]");
    if (error && page().hasAttribute("data-failed")) return;
    event.preventDefault();
    failure = error ? { heading: error.querySelector("h1").textContent, cause: error.querySelector(".cause").textContent } : SILENT;
    show();
  });
  document.addEventListener("htmx:before:swap", (event) => {
    if (isPaused()) event.preventDefault();
  });
  document.addEventListener("htmx:after:swap", () => {
    updatedMs = Date.now();
    show();
  });
  document.addEventListener("htmx:error", () => {
    failure = SILENT;
    show();
  });
  for (const name of ["change", "visibilitychange"]) document.addEventListener(name, show);
  setInterval(show, 1000);
  show();
})();
