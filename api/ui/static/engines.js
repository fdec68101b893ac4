// Saves values as files without another request, and shows TOTP codes with their countdown.
{
  on("click", "[data-save-as]", (button) => {
    const text = button.closest(".value").querySelector("[data-value]").textContent;
    const href = URL.createObjectURL(new Blob([`${text.trimEnd()}\n`], { type: "application/octet-stream" }));
    Object.assign(document.createElement("a"), { href, download: button.dataset.saveAs }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  });

  const timers = new WeakMap();

  on("click", "[data-code]", (button, event) => {
    event.preventDefault();
    if (button.ariaPressed === "true") return mask(button.form);
    button.ariaPressed = "true";
    reveal(button.form);
  });

  async function reveal(form) {
    try {
      const response = await post(form).catch(() => Promise.reject(new Error("The node does not respond.")));
      if (!response.ok) throw new Error((await documentOf(response)).querySelector("[data-failure]")?.textContent ?? "The code is unavailable.");
      const code = await response.text();
      if (form.querySelector("[data-code]").ariaPressed !== "true") return; // masked in the meantime
      form.querySelector("[data-value]").textContent = code;
      form.classList.remove("masked");
      countDown(form, Date.now() + 1000 * response.headers.get("X-Seconds-Left"));
    } catch (error) {
      mask(form);
      announce(error.message, 6000);
    }
  }

  function countDown(form, end) {
    clearTimeout(timers.get(form));
    const left = end - Date.now();
    if (!form.isConnected) return;
    if (left <= 0) return document.hidden ? mask(form) : reveal(form); // A forgotten tab stops fetching codes.
    form.querySelector("[role=timer]").textContent = `${Math.ceil(left / 1000)} s`;
    timers.set(form, setTimeout(countDown, left % 1000 || 1000, form, end));
  }

  function mask(form) {
    clearTimeout(timers.get(form));
    form.classList.add("masked");
    form.querySelector("[data-code]").ariaPressed = "false";
    for (const element of form.querySelectorAll("[data-value], [role=timer]")) element.replaceChildren();
  }
}
