// Submits forms in the background. If the node is unreachable or the request fails, the form stays with all that was typed.
// A result such as a new password is not part of the browser's history, so a reload does not repeat the action.
{
  const UNREACHABLE = "The node does not respond. Your input is kept; try again when it is back.";

  on("submit", "form[method=post]:not([data-native], .value)", async (form, event) => {
    event.preventDefault();
    if (form.ariaBusy) return;
    form.ariaBusy = "true";
    try {
      const response = await post(form, event.submitter);
      const location = response.headers.get("X-Location");
      if (!location) return show(form, await documentOf(response));
      form.dispatchEvent(new Event("conclave:done", { bubbles: true }));
      window.location.assign(location);
    } catch {
      showFailure(form, unreachable());
    } finally {
      form.ariaBusy = null;
    }
  });

  function show(form, page) {
    const failure = page.querySelector("[data-failure]");
    if (failure || !page.getElementById("main")) return showFailure(form, failure ?? unreachable()); // a proxy's own page
    document.title = page.title;
    document.body.replaceWith(page.body);
    const first = ["[aria-invalid]", "[data-result]", "[autofocus]:not(dialog *)", "#main"];
    first.map((selector) => document.querySelector(selector)).find(Boolean).focus();
    if (document.activeElement.matches("[data-result]")) document.activeElement.scrollIntoView({ block: "nearest" });
    document.dispatchEvent(new Event("conclave:content"));
  }

  function showFailure(form, failure) {
    document.querySelector("[data-failure]")?.remove();
    if (!form.matches(".inline")) form.prepend(failure);
    else if (document.querySelector(".page-head")) document.querySelector(".page-head").after(failure);
    else form.before(failure);
    failure.scrollIntoView({ block: "center" });
  }

  function unreachable() {
    const failure = Object.assign(document.createElement("div"), { className: "alert error", role: "alert", textContent: UNREACHABLE });
    failure.dataset.failure = "";
    return failure;
  }

  // A required field that is folded away cannot show its message.
  document.addEventListener("invalid", (event) => event.target.closest("details")?.setAttribute("open", ""), true);
}
