// Secrets: folders that expand in place, the rows of the editors, and a warning before unsaved changes are lost.
{
  const FILE_KIBIBYTES_MAX = 1024;

  on("click", ".tree [data-expand]", async (button) => {
    const item = button.closest("li");
    if (button.ariaBusy) return;
    if (button.ariaExpanded === "true") {
      button.ariaExpanded = "false";
      return item.querySelector(".tree").remove();
    }
    const address = item.querySelector("a").href;
    button.ariaBusy = "true";
    const tree = await fetch(address).then(documentOf).then((page) => page.querySelector(".tree"), () => null);
    button.ariaBusy = null;
    if (!tree) return window.location.assign(address); // its own page says why
    item.append(tree);
    button.ariaExpanded = "true";
  });

  on("click", ".editor [data-add-row]", (button) => {
    const rows = button.form.querySelector(".editor-rows");
    rows.append(button.form.querySelector("template").content.cloneNode(true));
    rows.lastElementChild.querySelector("[name=key]").focus();
  });

  on("click", ".editor [data-remove-row]", (button) => {
    const form = button.form;
    const row = button.closest("li");
    (row.nextElementSibling?.querySelector("[name=key]") ?? form.querySelector("[data-add-row]")).focus();
    row.remove();
    form.classList.add("unsaved");
  });

  on("click", ".editor [data-reveal-row]", async (button) => {
    const form = button.form;
    const field = (name) => button.closest("li").querySelector(`[name=${name}]`);
    const body = new URLSearchParams({ csrf: form.elements.csrf.value, action: "reveal", format: "editor", key: field("origin").value });
    const answer = await answerOf(fetch(form.getAttribute("action"), { method: "POST", body })).catch(announceError);
    if (!answer || field("value").value) return; // typed while the value was on its way
    Object.assign(field("value"), { value: answer.text, placeholder: "Value" }).focus();
    field("type").value = answer.headers.get("X-Value-Type");
    field("stored").value = "";
    button.remove();
  });

  // A typed value is never replaced by the stored one.
  on("input", ".editor-rows textarea", (value) => value.closest("li").querySelector("[data-reveal-row]")?.toggleAttribute("hidden", value.value !== ""));

  // The server decodes the bytes, so that it can name a wrong encoding.
  on("change", ".editor [data-dotenv-file]", async (input) => {
    const { form, files: [file] } = input;
    const bytes = file && await bytesOf(file, FILE_KIBIBYTES_MAX).catch(announceError);
    if (!bytes) return;
    form.elements.dotenv_file.value = base64Of(bytes);
    form.requestSubmit(form.querySelector("button[value=import]"));
    form.elements.dotenv_file.value = input.value = "";
  });

  on("input", "form.editor", (form) => form.classList.add("unsaved"));
  on("conclave:done", "form.editor", (form) => form.classList.remove("unsaved"));
  window.addEventListener("beforeunload", (event) => document.querySelector("form.editor.unsaved") && event.preventDefault());

  // The path of a new secret begins with its folder, so typing continues at the end.
  onContent(() => {
    const name = document.querySelector(".editor #name[autofocus]");
    name?.setSelectionRange(name.value.length, name.value.length);
  });
}
