// Makes what is shown like what should be shown, and touches only what differs: selection, focus and scrolling stay.

const HANDLERS = ['onclick', 'oninput', 'onchange', 'onsubmit', 'onkeydown', 'onpointermove', 'onpointerleave'];
/** Attributes that belong to the reader, and those that lists have set. */
const OWN = ['open', 'style', 'hidden', 'aria-rowcount'];

const attributes = (old, fresh) => {
  for (const name of HANDLERS) if (old[name] !== fresh[name]) old[name] = fresh[name];
  for (const {name} of [...old.attributes]) if (!fresh.hasAttribute(name) && !OWN.includes(name)) old.removeAttribute(name);
  for (const {name, value} of fresh.attributes) {
    if (old.getAttribute(name) === value || OWN.includes(name)) continue;
    old.setAttribute(name, value);
    if (name === 'value' && old !== document.activeElement) old.value = value;
  }
  if (old.type === 'checkbox' && old.checked !== fresh.checked) old.checked = fresh.checked;
  if (old.type === 'textarea' && old.value !== fresh.value && old !== document.activeElement) old.value = fresh.value;
};

/** Elements with `data-keep` look after their own content. */
export const patch = (old, fresh) => {
  if (old === fresh) return undefined;
  if (old.nodeName !== fresh.nodeName || old.id !== fresh.id) return old.replaceWith(fresh);
  if (old.nodeType === Node.TEXT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return undefined;
  }
  attributes(old, fresh);
  return old.hasAttribute('data-keep') ? undefined : children(old, [...fresh.childNodes]);
};

/** @param {Node[]} wanted */
export const children = (parent, wanted) => {
  const there = [...parent.childNodes];
  wanted.forEach((child, at) => there[at] ? patch(there[at], child) : parent.append(child));
  there.slice(wanted.length).forEach(child => child.remove());
};
