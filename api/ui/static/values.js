// Reveals and copies values. A stored secret is fetched for each use, and leaves the page when it is masked again.
{
  on("click", ".value [data-reveal]", async (button, event) => {
    event.preventDefault();
    const value = button.closest(".value");
    const isRevealing = value.matches(".masked");
    try {
      if (value.matches("form")) value.querySelector("[data-value]").textContent = isRevealing ? await textOf(value) : "";
      value.classList.toggle("masked", !isRevealing);
      button.ariaPressed = String(isRevealing);
    } catch (error) {
      announceError(error);
    }
  });

  on("click", ".value [data-copy]", async (button) => {
    try {
      await copy(textOf(button.closest(".value")));
      announce("Copied");
    } catch (error) {
      announceError(error);
    }
  });

  async function textOf(value) {
    if (!value.matches("form")) return value.querySelector("[data-value]").textContent;
    return (await answerOf(post(value))).text;
  }

  async function copy(pending) {
    if (navigator.clipboard) { // Safari takes a late value only as a promise.
      const blob = pending.then((text) => new Blob([text], { type: "text/plain" }));
      return Promise.all([blob, navigator.clipboard.write([new ClipboardItem({ "text/plain": blob })])]);
    }
    const text = await pending; // Without HTTPS, there is only the older way.
    const fill = (event) => { event.clipboardData.setData("text/plain", text); event.preventDefault(); };
    document.addEventListener("copy", fill);
    const isCopied = document.execCommand("copy");
    document.removeEventListener("copy", fill);
    if (!isCopied) throw new Error("The browser does not allow copying. Reveal the value instead.");
  }
}
