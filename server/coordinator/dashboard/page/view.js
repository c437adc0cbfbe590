// DOM and formatting helpers. Strings always become text nodes, never markup.

export const byId = id => document.getElementById(id);
export const sum = (items, value) =>
  items.reduce((total, item) => total + Number(value(item)), 0);

export function element(tag, className, ...children) {
  const node = document.createElement(tag);
  if (className) node.className = className;
  node.append(...children);
  return node;
}

export const span = (className, ...parts) => element('span', className, ...parts);
export const badge = (level, label) => span(`badge ${level}`, label);

// A coloured box with a tooltip.
export function box(className, title, style, label = '') {
  const node = Object.assign(span(className, label), {title});
  Object.assign(node.style, style);
  return node;
}

export function table(headings, rows, whenEmpty) {
  if (!rows.length) return span('muted', whenEmpty);
  const row = (tag, cells) =>
    element('tr', '', ...cells.map(cell => element(tag, '', cell)));
  return element('table', '', row('th', headings),
    ...rows.map(cells => row('td', cells)));
}

// Keeps unchanged nodes, so that selections and tooltips survive a refresh.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  const children = [...fresh.childNodes];
  if (old.childNodes.length !== children.length ||
      !old.cloneNode().isEqualNode(fresh.cloneNode())) {
    old.replaceWith(fresh);
  } else {
    children.forEach((child, i) => patch(old.childNodes[i], child));
  }
}

export function show(id, ...children) {
  const parent = byId(id);
  const fresh = [...element('div', '', ...children).childNodes];
  if (parent.childNodes.length !== fresh.length) parent.replaceChildren(...fresh);
  else fresh.forEach((child, i) => patch(parent.childNodes[i], child));
}

// 64-bit integers, NaN and infinities arrive as strings.
const compact =
  new Intl.NumberFormat('en', {notation: 'compact', maximumSignificantDigits: 3});
export const count = value => compact.format(value);
export const exact = value => Number(value).toLocaleString('en');
export const digits = (value, n = 4) => String(+Number(value).toPrecision(n));
export const plural = (n, noun) => `${exact(n)} ${noun}${+n === 1 ? '' : 's'}`;

// words('JOB_PHASE_DONE', 2) is 'done'.
export const words = (constant, skipped) =>
  String(constant).toLowerCase().split('_').slice(skipped).join(' ');

export function bytes(value) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(value, 1)) / 10));
  const unit = ['B', 'KiB', 'MiB', 'GiB', 'TiB'][power];
  return `${digits(value / 1024 ** power, 3)} ${unit}`;
}

export function duration(seconds) {
  for (const [unit, size] of [['d', 86400], ['h', 3600], ['min', 60]]) {
    if (seconds >= 2 * size) return `${Math.round(seconds / size)} ${unit}`;
  }
  return seconds < 1 ? `${digits(seconds * 1000, 3)} ms` : `${digits(seconds, 2)} s`;
}

export function clock(unixSeconds) {
  const date = new Date(unixSeconds * 1000);
  const time = date.toTimeString().slice(0, 8);
  if (date.toDateString() === new Date().toDateString()) return time;
  return `${date.toLocaleDateString('en', {month: 'short', day: 'numeric'})} ${time}`;
}
