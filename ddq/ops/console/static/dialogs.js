// The dialogs and their forms. Updates replace closed dialogs, so every listener is on the document.
"use strict";

// The first click of a double click may open or close a dialog, or load another page. The second
// would then press whatever has come under the pointer.
let dialogAtFirstClick;
for (const name of ["mousedown", "click"]) {
  document.addEventListener(name, (event) => {
    const dialog = document.querySelector("dialog[open]");
    if (name === "mousedown" && event.detail === 1) dialogAtFirstClick = dialog;
    if (event.detail < 2 || dialog === dialogAtFirstClick) return;
    event.preventDefault();
    event.stopPropagation();
  }, { capture: true });
}

// data-open names a dialog, data-close ends the one that it is in.
document.addEventListener("click", ({ target }) => {
  if (target.closest("[data-close]")) target.closest("dialog").close();
  const opener = target.closest("[data-open]");
  if (!opener) return;
  const dialog = document.getElementById(opener.dataset.open);
  const form = dialog.querySelector("form");
  form?.reset();
  if (form) check(form);
  dialog.showModal();
});

// Enter on a checkbox would press the first button of its form, even in a dialog that is closed.
document.addEventListener("keydown", (event) => {
  if (event.key === "Enter" && event.target.type === "checkbox") event.preventDefault();
});

// A second click must not send a form twice: some changes take seconds during a failover.
document.addEventListener("submit", (event) => {
  for (const button of event.target.querySelectorAll("button:not([type=button])")) button.disabled = true;
});
addEventListener("pageshow", () => {
  for (const button of document.querySelectorAll("form button:disabled")) button.disabled = false;
});

document.addEventListener("input", ({ target }) => {
  const form = target.closest("dialog form");
  if (!form) return;
  // A task gets a delay or a time, whichever was typed last.
  if (target.id === "amount" && form.elements.due) form.elements["local-time"].value = "";
  if (target.id === "local-time") {
    form.elements.amount.value = "";
    for (const choice of form.elements.occurrence) choice.checked = false;
  }
  check(form);
});

/** Keeps a form from being sent without a value. data-needs-value is the message for that. */
function check(form) {
  if (!form.dataset.needsValue) return;
  const fields = [...form.querySelectorAll("[type=number], [type=datetime-local]")];
  const problem = form.elements.due ? previewDueTime(form) : "";
  fields[0].setCustomValidity(fields.some((field) => field.value) ? "" : form.dataset.needsValue);
  form.elements["local-time"]?.setCustomValidity(problem);
}

const DAY_MS = 86_400_000;

/** Returns the instants at which the viewer's clocks show a time: none or two when they are changed. */
function instantsOf(localTime) {
  const wall = Date.parse(`${localTime}Z`);
  const offset = (instant) => new Date(instant).getTimezoneOffset() * 60_000;
  const candidates = new Set([wall + offset(wall - DAY_MS), wall + offset(wall + DAY_MS)]);
  return [...candidates].filter((instant) => instant - offset(instant) === wall);
}

/** Shows the due time of the form, and fills its field `due`. Returns what is wrong with a chosen time. */
function previewDueTime(form) {
  const { amount: delay, unit, due, occurrence, preview, twice, "local-time": localTime } = form.elements;
  const format = new Intl.DateTimeFormat("en-GB", { dateStyle: "full", timeStyle: "long" });
  const zone = format.resolvedOptions().timeZone;
  form.querySelector("[data-zone]").textContent = zone;

  const instants = localTime.value ? instantsOf(localTime.value) : [];
  twice.hidden = instants.length < 2;
  const chosen = twice.hidden ? instants[0] : instants[occurrence.value];
  let problem = "";
  if (localTime.value && !instants.length) problem = `This time does not exist in ${zone}, because the clocks go forward.`;
  else if (localTime.value && chosen === undefined) problem = `This time occurs twice in ${zone}, because the clocks go back. Choose one.`;
  else if (chosen < Date.now()) problem = "This time has passed. To run the task now, enter a delay of 0.";

  const instant = new Date(chosen ?? Date.now() + delay.valueAsNumber * unit.selectedOptions[0].dataset.size * 1000);
  const utc = delay.valueAsNumber < 0 ? null : instant.toJSON();
  due.value = chosen === undefined ? "" : utc;
  preview.className = problem && "bad";
  preview.value = problem || (utc ? `Due on ${format.format(instant)} (${utc.replace("T", " ").slice(0, -5)} UTC).` : "");
  return problem;
}
