// Before the page is drawn: the theme that the person has chosen, if not the system's.
"use strict";
try {
  const chosen = localStorage.getItem("theme");
  if (chosen === "light" || chosen === "dark") document.documentElement.dataset.theme = chosen;
} catch { /* A browser may have storage switched off; then the system decides. */ }
