// The SVG of the map, and its legend. Names come from users, so they are only ever text.
import { el, svg } from "./dom.js";
import { looks, lookOf, urgency, edgeLabel, boxTitle, isFromMany } from "./graph.js";
import { titleHeight, badgeHeight, labelWidth } from "./layout.js";

/**
 * @typedef {object} Picture
 * @property {SVGElement} element
 * @property {Map<Element, import("./layout.js").Box>} boxes
 * @property {Map<Element, import("./graph.js").Edge>} edges the lines, labels and badges
 * @property {Map<Element, string>} frames the titles of the namespaces
 */

/** @type {(name: string, attributes: object, ...children: (Node | string | false)[]) => SVGElement} */
function shape(name, attributes, ...children) {
  const element = svg(name, attributes);
  for (const child of children) if (child) element.append(child);
  return element;
}

const arrowHead = (tip, angle) =>
  svg("path", { class: "tip", d: "M0 0l-9 -4v8z", transform: `translate(${tip.x} ${tip.y}) rotate(${angle})` });

/** @type {(text: string, at: import("./layout.js").Point, width: number) => SVGElement[]} */
const pill = (text, at, width) => [
  svg("rect", { x: at.x - width / 2, y: at.y - 8, width, height: 16, rx: 8 }),
  shape("text", { x: at.x, y: at.y }, text),
];

/** @type {(node: import("./graph.js").Vertex) => string} */
export function nodeKind(node) {
  const kind = node.kind === "workload" ? "workload" : "neighbour of the cluster";
  const change = { lost: "only in the earlier input", gained: "new" }[node.change];
  return [kind, node.assumed && "assumed because the input lacks it", change].filter(Boolean).join(", ");
}

/**
 * @param {import("./layout.js").Drawing} drawing
 * @param {import("./graph.js").Connections} connections
 * @param {Set<import("./graph.js").Vertex>} matches of the filter; the other nodes are drawn as their peers
 * @returns {Picture}
 */
export function paint(drawing, connections, matches) {
  const picture = { boxes: new Map(), edges: new Map(), frames: new Map() };
  const frames = drawing.frames.map(({ name, ...place }) => {
    const title = shape("text", { x: place.x + 10, y: place.y + 14 }, name,
      shape("title", {}, `Show only namespace ${name}`));
    picture.frames.set(title, name);
    return shape("g", { class: "frame" }, svg("rect", { ...place, rx: 10 }), title);
  });
  const forEdge = (edge, kind, attributes, ...children) => {
    const element = shape("g", { class: `${kind} ${lookOf(edge)}`, ...attributes },
      shape("title", {}, edge.about ?? connections.describe(edge)), ...children);
    picture.edges.set(element, edge);
    return element;
  };
  // What is most important comes last, and so lies on top.
  const arrows = drawing.arrows.toSorted((a, b) => urgency(b.edge) - urgency(a.edge));
  const lines = arrows.map(({ edge, path, tip, angle, far }) => forEdge(edge, far ? "link far" : "link",
    { role: "button" }, svg("path", { class: "hit", d: path }), svg("path", { class: "line", d: path }),
    arrowHead(tip, angle)));
  const labels = arrows.filter(({ edge }) => edgeLabel(edge)).map(({ edge, label }) =>
    forEdge(edge, "ports", { "aria-hidden": "true" }, ...pill(edgeLabel(edge), label, labelWidth(edge))));
  const boxes = drawing.boxes.flatMap((box, i) => {
    const { node, x, y, width, height } = box;
    const classes = ["box", box.side && "neighbour", node.assumed && "assumed", node.change,
      !matches.has(node) && "peer"];
    const element = shape("g", {
      class: classes.filter(Boolean).join(" "), role: "button", tabindex: i === 0 ? 0 : -1, "data-node": node.id,
    }, shape("title", {}, node.about ?? `${connections.name(node)}: ${nodeKind(node)}`),
    svg("rect", { x, y, width, height, rx: box.side ? 14 : 6 }),
    shape("text", { x: x + width / 2, y: y + (box.badges.length > 0 ? titleHeight : height) / 2 }, boxTitle(node)));
    picture.boxes.set(element, box);
    return [element, ...box.badges.map((edge, k) => forEdge(edge, "badge", { role: "button" },
      ...pill(edgeLabel(edge), { x: x + width / 2, y: y + titleHeight + k * badgeHeight + 7 }, labelWidth(edge))))];
  });
  picture.element = shape("svg", { class: drawing.shape, viewBox: `0 0 ${drawing.width} ${drawing.height}` },
    shape("g", {}, ...frames), shape("g", {}, ...lines), shape("g", {}, ...boxes), shape("g", {}, ...labels));
  return picture;
}

/** @type {(part: import("./graph.js").Part) => HTMLElement[]} an entry for each thing that occurs on the map */
export function legendOf({ nodes, edges }) {
  const entry = (width, words, ...shapes) => el("li", {},
    shape("svg", { "aria-hidden": "true", viewBox: `0 0 ${width} 18`, width, height: 18 }, ...shapes), words);
  const present = new Set(edges.map(lookOf));
  const arrows = Object.entries(looks).filter(([look]) => present.has(look)).map(([look, { sign, word }]) =>
    entry(56, word,
      shape("g", { class: `link ${look}` }, svg("path", { class: "line", d: "M0 9H50" }),
        arrowHead({ x: 56, y: 9 }, 0)),
      sign && shape("g", { class: `ports ${look}` }, ...pill(sign, { x: 24, y: 9 }, 16))));
  const box = (kind, words) =>
    entry(26, words, shape("g", { class: `box ${kind}` }, svg("rect", { x: 1, y: 1, width: 24, height: 16, rx: 4 })));
  return [
    ...arrows,
    edges.some(isFromMany) && entry(58, "every workload reaches it",
      shape("g", { class: "badge reached" }, ...pill("from all", { x: 29, y: 9 }, 56))),
    edges.some((edge) => edge.open) && entry(132, "a Pod without labels in another namespace reaches it",
      shape("g", { class: "badge reached" }, ...pill("from any namespace", { x: 66, y: 9 }, 130))),
    nodes.some((node) => node.opens) && box("", "a namespace; click to open it"),
    nodes.some((node) => node.assumed) && box("assumed", "assumed"),
    nodes.some((node) => node.change === "lost") && box("lost", "− removed"),
    nodes.some((node) => node.change === "gained") && box("gained", "+ new"),
  ].filter(Boolean);
}
