// Builds and updates elements. A string always becomes a text node, so data can't become markup.

/** Returns an HTML element. Skips attributes and children that are `undefined` or `false`. */
export function h(tag, attributes, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Like `h`, for SVG. */
export function svg(tag, attributes, ...children) {
  return fill(document.createElementNS('http://www.w3.org/2000/svg', tag), attributes, children);
}

const isPresent = (value) => value !== undefined && value !== null && value !== false;

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith('on')) element[name] = value;
    else if (isPresent(value)) element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...children.flat(Infinity).filter((child) => isPresent(child) && child !== ''));
  return element;
}

/** Gives `parent` these children. Reuses its nodes, so that focus and selection survive. */
export function update(parent, ...children) {
  copyChildren(parent, h('div', {}, children));
}

function copyChildren(target, source) {
  const wanted = [...source.childNodes];
  const existing = [...target.childNodes];
  existing.slice(wanted.length).forEach((node) => node.remove());
  wanted.forEach((node, index) => {
    const old = existing[index];
    if (!old) target.append(node);
    else if (old.nodeName !== node.nodeName) old.replaceWith(node);
    else if (old instanceof Element) copyElement(old, node);
    else if (old.data !== node.data) old.data = node.data;
  });
}

function copyElement(target, source) {
  for (const name of target.getAttributeNames()) {
    if (!source.hasAttribute(name)) target.removeAttribute(name);
  }
  for (const { name, value } of source.attributes) {
    if (target.getAttribute(name) !== value) target.setAttribute(name, value);
  }
  target.onclick = source.onclick;
  if (source.type === 'checkbox') target.checked = source.checked;
  copyChildren(target, source);
}

/** Returns a function that runs `draw` soon, and at most once in `ms` milliseconds. */
export function throttled(draw, ms) {
  let isScheduled = false;
  let last = -Infinity;
  return () => {
    if (isScheduled) return;
    isScheduled = true;
    setTimeout(
      () => {
        isScheduled = false;
        last = performance.now();
        draw();
      },
      Math.max(0, last + ms - performance.now()),
    );
  };
}
