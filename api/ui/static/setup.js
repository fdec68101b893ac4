// Reads keys and certificates from files, saves the keys of a new cluster, and asks before they are left unsaved.
{
  const FILE_BYTES_MAX = 128 << 10; // the limit of a form without a session

  on("change", "[data-key-file]", async (input) => {
    const field = document.getElementById(input.dataset.keyFile);
    const files = [...input.files];
    if (files.some((file) => file.size > FILE_BYTES_MAX)) return announce("This file is too large for a key or a certificate.", 6000);
    const texts = await Promise.all(files.map(textOfKey));
    field.value = [input.multiple ? field.value : "", ...texts].map((text) => text.trim()).filter(Boolean).join("\n\n");
  });

  /** Return the text of a file in UTF-8 or UTF-16, and a binary file in Base64. */
  async function textOfKey(file) {
    const bytes = new Uint8Array(await file.arrayBuffer());
    const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.slice(0, 2).join()] ?? "utf-8";
    const text = new TextDecoder(encoding).decode(bytes);
    return /[\0-\b]/.test(text) ? btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")) : text;
  }

  on("click", "[data-save]", (button) => {
    const href = URL.createObjectURL(new Blob([button.dataset.save, "\n"], { type: "application/json" }));
    Object.assign(document.createElement("a"), { href, download: `conclave-keys-${new Date().toISOString().slice(0, 10)}.json` }).click();
  });

  window.addEventListener("beforeunload", (event) => {
    if (document.querySelector("[data-unsaved]:invalid")) event.preventDefault();
  });
}
