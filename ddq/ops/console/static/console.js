// Theme, keyboard, selection and the address. live.js watches the updates, charts.js draws.
"use strict";

const root = document.documentElement;

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.altKey) return;
  if (event.target.closest("input, textarea, select, dialog")) return;
  const find = document.querySelector(".find input");
  if (find) {
    event.preventDefault();
    find.focus();
  }
});

// Theme: the system's, light, dark.
const theme = document.getElementById("theme");
const showTheme = () => {
  const name = root.dataset.theme ?? "auto";
  theme.querySelector(".label").textContent = { auto: "Auto", light: "Light", dark: "Dark" }[name];
  theme.setAttribute("aria-label", `Theme: ${name}`);
};
theme.addEventListener("click", () => {
  const next = { auto: "light", light: "dark", dark: "auto" }[root.dataset.theme ?? "auto"];
  if (next === "auto") delete root.dataset.theme;
  else root.dataset.theme = next;
  try { localStorage.setItem("theme", next); } catch { /* see theme.js */ }
  showTheme();
  document.dispatchEvent(new Event("ddq:theme"));
});
showTheme();

// Selecting dead tasks.
const boxes = () => [...document.querySelectorAll("input[form=selection]")];
document.addEventListener("change", ({ target }) => {
  if (!target.closest(".select")) return;
  const all = document.getElementById("select-all");
  if (target === all) for (const box of boxes()) box.checked = all.checked;
  const count = boxes().filter((box) => box.checked).length;
  all.checked = count === boxes().length;
  for (const button of document.querySelectorAll("[data-needs-selection]")) button.disabled = !count;
  for (const label of document.querySelectorAll("[data-selected]")) label.textContent = count === 1 ? "1 task" : `${count} tasks`;
});

// The address follows the filter, so that a reload or a link keeps it.
document.addEventListener("input", ({ target }) => {
  if (!target.closest("#filter")) return;
  const query = target.value ? `?${new URLSearchParams({ filter: target.value })}` : "";
  history.replaceState(null, "", location.pathname + query);
  // The filter's own request may fail, and then the next update has to apply it.
  document.getElementById("live").setAttribute("hx-get", location.pathname + query);
});

// On a narrow screen the chosen tab may be beyond the edge. Only its row scrolls: notices are above it.
const tab = document.querySelector(".tabs [aria-current]");
if (tab) {
  const [own, row] = [tab, tab.parentElement].map((element) => element.getBoundingClientRect());
  tab.parentElement.scrollBy((own.left + own.right - row.left - row.right) / 2, 0);
}

// The notice about an action belongs to the moment after it: a reload does not show it again.
const address = new URL(location.href);
if (address.searchParams.has("done")) {
  for (const name of ["done", "count", "running"]) address.searchParams.delete(name);
  history.replaceState(null, "", address);
}
