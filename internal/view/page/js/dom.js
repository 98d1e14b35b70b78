// el makes an element: el("button", {class: "x", onclick: f}, "text", child). What is null is left out.
export function el(name, attributes = {}, ...children) {
  const node = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    if (key.startsWith("on")) node[key] = value;
    else node.setAttribute(key, value === true ? "" : value);
  }
  node.append(...children.flat().filter((c) => c !== null && c !== undefined && c !== false));
  return node;
}

// fill replaces what is in an element.
export const fill = (node, ...children) => node.replaceChildren(...children.flat().filter((c) => c !== null && c !== undefined && c !== false));

export function svg(name, attributes = {}) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
  return node;
}

export const byId = (id) => document.getElementById(id);

// clock writes virtual time as people say it.
export function clock(ns) {
  const s = ns / 1e9;
  if (s < 1) return `${(s * 1000).toFixed(s < 0.1 ? 1 : 0)} ms`;
  if (s < 60) return `${s.toFixed(s < 10 ? 2 : 1)} s`;
  return `${Math.floor(s / 60)} min ${Math.round(s % 60)} s`;
}

const plain = /^[A-Za-z][\w./@-]*$/;

// yaml writes an object of Kubernetes as kubectl does.
export function yaml(value, indent = "") {
  if (Array.isArray(value)) {
    return value.map((v) => `${indent}- ${yaml(v, indent + "  ").trimStart()}`).join("");
  }
  if (value === null || typeof value !== "object") {
    return `${typeof value !== "string" || (plain.test(value) && !/^(true|false|yes|no|on|off|null|[yn])$/i.test(value)) ? value : JSON.stringify(value)}\n`;
  }
  return Object.entries(value).filter(([, v]) => v !== null && !(typeof v === "object" && Object.keys(v).length === 0)).map(([k, v]) => {
    const key = plain.test(k) ? k : JSON.stringify(k);
    if (v === null || typeof v !== "object") return `${indent}${key}: ${yaml(v)}`;
    return `${indent}${key}:\n${yaml(v, Array.isArray(v) ? indent : indent + "  ")}`;
  }).join("");
}

// toast shows a message for a moment.
export function toast(text) {
  byId("toast").textContent = text;
  setTimeout(() => { byId("toast").textContent = ""; }, 3500);
}
