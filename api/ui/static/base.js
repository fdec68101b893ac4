// Helpers for the other scripts. They all listen on the document, because the response to a form replaces the page's content.
"use strict";

/** Call `handler(element, event)` for each event of a type within an element that matches the selector. */
function on(type, selector, handler) {
  document.addEventListener(type, (event) => {
    const element = event.target.closest?.(selector);
    if (element) handler(element, event);
  });
}

/** Call `handler` when the page has loaded, and whenever a response has replaced its content. */
function onContent(handler) {
  document.addEventListener("DOMContentLoaded", handler);
  document.addEventListener("conclave:content", handler);
}

/** Send a form in the background. Rejects if the node is unreachable. */
function post(form, submitter = null) {
  const body = new URLSearchParams(new FormData(form, submitter));
  return fetch(form.getAttribute("action"), { method: "POST", body, headers: { "X-Requested-With": "fetch" } });
}

async function documentOf(response) {
  return new DOMParser().parseFromString(await response.text(), "text/html");
}

/** Show a short message for a moment, and have screen readers say it. */
function announce(text, milliseconds = 2000) {
  const toast = document.getElementById("announcement");
  toast.textContent = text;
  clearTimeout(announce.timer);
  announce.timer = setTimeout(() => toast.replaceChildren(), milliseconds);
}

document.addEventListener("keydown", (event) => {
  const search = document.getElementById("search");
  if (event.key !== "/" || !search || event.ctrlKey || event.metaKey || event.target.matches("input, select, textarea")) return;
  event.preventDefault();
  search.focus();
  search.select();
});
