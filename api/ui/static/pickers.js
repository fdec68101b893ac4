// The checkboxes below a list of names. Its text is what the form sends: they show it, and change it.
// An unfinished name at its end narrows them. They are one stop for Tab; the arrow keys move between them.
{
  const STEPS = { ArrowLeft: -1, ArrowUp: -1, ArrowRight: 1, ArrowDown: 1 };
  const itemsOf = (field) => (field.value.match(/ *"(?:[^"\\\n]|\\.)*"|[^,\n]+/g) ?? []).map((each) => each.trim()).filter(Boolean);
  const itemOf = (box) => (/^["\s]|,|\s$/.test(box.value) ? JSON.stringify(box.value) : box.value);
  const shownIn = (picker) => [...picker.querySelectorAll("label:not([hidden]) input")];

  onContent(() => document.querySelectorAll(".picker").forEach((picker) => update(picker)));

  on("input", "textarea:has(+ .picker)", (field) => {
    const isAtEnd = field.selectionStart === field.value.length;
    update(field.nextElementSibling, isAtEnd ? field.value.split(/[,\n]/).at(-1).trim() : "");
  });

  on("change", ".picker", (picker, { target: box }) => {
    const field = picker.previousElementSibling;
    const items = itemsOf(field).slice(0, picker.isNarrowed ? -1 : undefined).filter((each) => each !== itemOf(box));
    if (box.checked) items.push(itemOf(box));
    field.value = [...items, ""].join(", ");
    field.scrollTop = field.scrollHeight;
    update(picker);
  });

  on("keydown", ".picker", (picker, event) => {
    if (!(event.key in STEPS)) return;
    event.preventDefault();
    const boxes = shownIn(picker);
    boxes.at((boxes.indexOf(event.target) + STEPS[event.key]) % boxes.length).focus();
    setTabStop(picker);
  });

  function update(picker, unfinished = "") {
    const [items, boxes] = [new Set(itemsOf(picker.previousElementSibling)), [...picker.querySelectorAll("input")]];
    const fits = (box) => box.parentElement.textContent.toLowerCase().includes(unfinished.toLowerCase());
    picker.isNarrowed = unfinished !== "" && boxes.some(fits) && !boxes.some((box) => itemOf(box) === unfinished);
    for (const box of boxes) {
      box.checked = items.has(itemOf(box));
      box.parentElement.hidden = picker.isNarrowed && !fits(box);
    }
    setTabStop(picker);
  }

  function setTabStop(picker) {
    const boxes = shownIn(picker);
    const stop = boxes.includes(document.activeElement) ? document.activeElement : boxes[0];
    for (const box of boxes) box.tabIndex = box === stop ? 0 : -1;
  }
}
