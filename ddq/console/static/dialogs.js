// The dialogs and their forms.
"use strict";

// Dialogs: data-open names one, data-close ends the one that it is in.
document.addEventListener("click", (event) => {
  const opener = event.target.closest("[data-open]");
  if (opener) document.getElementById(opener.dataset.open).showModal();
  if (event.target.closest("[data-close]")) event.target.closest("dialog").close();
  // A click beside the dialog is one on its backdrop, which belongs to it.
  if (event.target instanceof HTMLDialogElement) event.target.close();
});

// A second click must not send a form twice: some changes take seconds during a failover.
document.addEventListener("submit", (event) => {
  // Enter on a checkbox presses the first button of its form, even in a dialog that is closed.
  if (event.submitter?.closest("dialog:not([open])")) return event.preventDefault();
  for (const button of event.target.querySelectorAll("button:not([type=button])")) button.disabled = true;
});
addEventListener("pageshow", () => {
  for (const button of document.querySelectorAll("form button:disabled")) button.disabled = false;
});
