// Elements made of text and other elements. Text is only ever set as `textContent`: names and values may hold anything.

const SVG = "http://www.w3.org/2000/svg";

function filled(made, attributes, content) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== null && value !== undefined && value !== false) made.setAttribute(name, value);
  }
  if (Array.isArray(content)) made.append(...content.filter(Boolean));
  else made.textContent = content;
  return made;
}

/** An element that holds a text, or a list of elements. */
export const element = (name, attributes = {}, content = "") =>
  filled(document.createElement(name), attributes, content);

/** The same in a drawing. */
export const shape = (name, attributes = {}, content = "") =>
  filled(document.createElementNS(SVG, name), attributes, content);

export const byId = (id) => document.getElementById(id);

/** Makes the content of `shown` like `wanted`. What is equal stays, so that no selection and no focus is lost. */
export function show(shown, wanted) {
  const before = [...shown.childNodes];
  wanted.filter(Boolean).forEach((child, index) => {
    const old = before[index];
    if (!old) shown.append(child);
    else if (old.nodeName !== child.nodeName) old.replaceWith(child);
    else if (child.nodeType === Node.TEXT_NODE) {
      if (old.data !== child.data) old.data = child.data;
    } else {
      equalise(old, child);
      show(old, [...child.childNodes]);
    }
  });
  before.slice(wanted.filter(Boolean).length).forEach((old) => old.remove());
}

function equalise(old, wanted) {
  for (const { name } of [...old.attributes]) {
    if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
}

/** A sentence in which commands stand between backquotes. A click selects a whole command. */
export const sentence = (text) =>
  text.split("`").map((part, index) => part && element(index % 2 ? "code" : "span", {}, part));
