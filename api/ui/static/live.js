// Refreshes the element with `data-live` from that address, every `data-live-seconds`, while the tab is visible.
// Only differences are applied, so focus, selections and open dialogs stay; so does an element with `data-live-keep`.
{
  const RESPONSE_MILLISECONDS_MAX = 10_000;
  let timer = null;

  onContent(schedule);
  document.addEventListener("visibilitychange", () => schedule({ isDue: true }));

  function schedule({ isDue = false } = {}) {
    clearTimeout(timer);
    const part = document.querySelector("[data-live]");
    if (part && !document.hidden) timer = setTimeout(refresh, isDue ? 0 : part.dataset.liveSeconds * 1000, part);
  }

  async function refresh(part) {
    const options = { headers: { "X-Requested-With": "fetch" }, signal: AbortSignal.timeout(RESPONSE_MILLISECONDS_MAX) };
    const response = await fetch(part.dataset.live, options).catch(() => null);
    const location = response?.headers.get("X-Location");
    const fresh = response && (await documentOf(response).catch(() => null))?.getElementById(part.id);
    if (!part.isConnected) return; // the response to a form has replaced the page
    if (document.querySelector("form[aria-busy]")) return schedule(); // that form decides what comes next
    if (location) return window.location.assign(location);
    document.querySelector("[data-live-failure]").hidden = Boolean(fresh);
    if (fresh) patch(part, fresh);
    if (fresh) document.dispatchEvent(new Event("conclave:live"));
    schedule();
  }

  function patch(old, fresh) {
    if (old.nodeType !== Node.ELEMENT_NODE) {
      if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
      return;
    }
    if (old.matches("[data-live-keep], :popover-open")) return;
    for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    patchChildren(old, fresh);
  }

  /** Pair children by kind and id. Old ones are never moved, because that would take their focus. */
  function patchChildren(old, fresh) {
    const unpaired = [...old.childNodes];
    const isElement = (node) => node.nodeType === Node.ELEMENT_NODE;
    let previous = null;
    for (const child of [...fresh.childNodes]) {
      const isSame = (each) => each.nodeName === child.nodeName && each.id === child.id;
      // Text pairs only with the next node, or the white space before a new element would skip the elements after it.
      const place = (isElement(child) ? unpaired : unpaired.slice(0, 1)).findIndex(isSame);
      if (place < 0) {
        old.insertBefore(child, previous ? previous.nextSibling : old.firstChild);
        previous = child;
      } else {
        unpaired.splice(0, place).forEach(remove);
        patch((previous = unpaired.shift()), child);
      }
    }
    unpaired.forEach(remove);
  }

  function remove(node) {
    if (!node.matches?.(":popover-open, :has(:popover-open)")) node.remove();
  }
}
