// Where the boxes and arrows of the map go. All sizes are pixels at the scale of 1.
/* global dagre */
import { isBadge, edgeLabel, boxTitle, lookOf, urgency } from "./graph.js";

/**
 * @typedef {{x: number, y: number}} Point
 * @typedef {Point & {width: number, height: number}} Rectangle x and y are its upper left corner.
 * @typedef {Rectangle & {node: import("./graph.js").Vertex, badges: import("./graph.js").Edge[], side: string}} Box
 *   The side is "clients" or "targets" for a neighbour at the edge of the map, and "" for a workload.
 * @typedef {object} Arrow
 * @property {import("./graph.js").Edge} edge
 * @property {Box} from
 * @property {Box} to
 * @property {Point[]} via where it passes the layers between its ends
 * @property {number} [run] the length of its straight end, which has room for the label
 * @property {boolean} [far] set if it crosses whatever lies between its ends
 * @property {string} [path]
 * @property {Point} [label]
 * @property {Point} [tip]
 * @property {number} [angle] of its head, in degrees
 * @typedef {{width: number, height: number, boxes: Box[], arrows: Arrow[], frames: (Rectangle & {name: string})[],
 *   shape: "layers" | "blocks" | "column"}} Drawing
 */

export const titleHeight = 28;
export const badgeHeight = 20;
const framePadding = 10;
const frameTitle = 26;
const margin = 12;
const headLength = 9;
const slotHeight = 17; // for an arrow with its label
const blockGap = 16;
const spacing = {
  whole: { nodesep: 20, edgesep: 10, ranksep: 54 },
  block: { nodesep: 8, edgesep: 2, ranksep: 30 },
};

// dagre takes seconds for more arrows than these.
const mostRouted = 160;

const ruler = document.createElement("canvas").getContext("2d");

/** @type {(text: string, size: number) => number} */
export function textWidth(text, size) {
  ruler.font = `600 ${size}px ${getComputedStyle(document.body).fontFamily}`;
  return Math.ceil(ruler.measureText(text).width);
}

/** @type {(edge: import("./graph.js").Edge) => number} */
export const labelWidth = (edge) => textWidth(edgeLabel(edge), 11) + 8;

const centre = (r) => ({ x: r.x + r.width / 2, y: r.y + r.height / 2 });
const highest = (list, value) => list.reduce((most, item) => Math.max(most, value(item)), -Infinity);

/** @type {(box: Box) => Box | string} what a box is placed together with: its namespace, or nothing else */
const groupOf = (box) => box.side ? box : box.node.namespace ?? "";

/** @type {(list: Rectangle[]) => Rectangle} */
function around(list) {
  const x = -highest(list, (r) => -r.x);
  const y = -highest(list, (r) => -r.y);
  return { x, y, width: highest(list, (r) => r.x + r.width) - x, height: highest(list, (r) => r.y + r.height) - y };
}

/**
 * Creates the boxes and arrows, without their places. A neighbour that both dials and is dialled gets a box on each
 * side of the map, so that its arrows do not have to go back around the cluster.
 * @param {import("./graph.js").Part} part
 * @returns {{boxes: Box[], arrows: Arrow[]}}
 */
function piecesOf({ nodes, edges }) {
  const into = Map.groupBy(edges, (edge) => edge.to);
  const dials = new Set(edges.filter((edge) => !isBadge(edge)).map((edge) => edge.from));
  const widest = new Map(nodes.map((node) => [node.namespace, node])); // it makes room for the namespace's title
  const boxes = nodes.flatMap((node) => {
    const box = (side) => {
      const badges = side === "clients" ? [] : (into.get(node.id) ?? []).filter(isBadge);
      const least = widest.get(node.namespace) === node ? textWidth(node.namespace ?? "", 13) : 0;
      const width = Math.max(least, textWidth(boxTitle(node), 13) + 16, ...badges.map((b) => labelWidth(b) + 10));
      const height = titleHeight + badges.length * badgeHeight + (badges.length > 0 ? 2 : 0);
      return { node, side, badges, x: 0, y: 0, width, height };
    };
    if (node.kind === "workload") return [box("")];
    return [(dials.has(node.id) || !into.has(node.id)) && box("clients"), into.has(node.id) && box("targets")]
      .filter(Boolean);
  });
  const of = Map.groupBy(boxes, (box) => box.node.id);
  const arrows = edges.filter((edge) => !isBadge(edge))
    .map((edge) => ({ edge, from: of.get(edge.from)[0], to: of.get(edge.to).at(-1), via: [], far: true }));
  return { boxes, arrows };
}

/**
 * Places rectangles in rows, and returns the size of them all.
 * @param {Rectangle[]} list
 * @param {number} width of a row at most, unless one rectangle is wider
 * @param {number} gap
 * @returns {Rectangle}
 */
function shelve(list, width, gap) {
  let [x, y, bottom] = [0, 0, 0];
  for (const r of list) {
    if (x > 0 && x + r.width > width) [x, y] = [0, bottom + gap];
    Object.assign(r, { x, y });
    x += r.width + gap;
    bottom = Math.max(bottom, y + r.height);
  }
  return around(list);
}

/** @type {(boxes: Box[], room: Rectangle) => Rectangle} places boxes in equal columns, in about the room's shape */
function grid(boxes, room) {
  const gap = 12;
  const width = highest(boxes, (box) => box.width);
  for (const box of boxes) box.width = width;
  const area = boxes.reduce((sum, box) => sum + (width + gap) * (box.height + gap), 0);
  return shelve(boxes, Math.sqrt(area * room.width / room.height) + width / 2, gap);
}

/** @type {(boxes: Box[], arrows: Arrow[], by: Point) => void} */
function shift(boxes, arrows, by) {
  for (const point of [...boxes, ...arrows.flatMap((arrow) => arrow.via)]) {
    point.x += by.x;
    point.y += by.y;
  }
}

/**
 * Has dagre place boxes in layers from left to right, clients before their targets, and find ways for the arrows. The
 * workloads of a namespace that have no arrow stand together in a grid, instead of making the first layer long.
 * @param {Box[]} boxes
 * @param {Arrow[]} arrows
 * @param {{whole: boolean, room: Rectangle}} options The whole map has namespaces, and room for every label.
 */
function layer(boxes, arrows, { whole, room }) {
  const labelled = arrows.filter(({ edge }) => whole || lookOf(edge) !== "reached");
  for (const arrow of labelled) arrow.run = headLength + (edgeLabel(arrow.edge) ? labelWidth(arrow.edge) + 3 : 0);
  const into = Map.groupBy(labelled, (arrow) => arrow.to);
  for (const [box, list] of into) box.height = Math.max(box.height, list.length * slotHeight + 2);
  const linked = new Set(arrows.flatMap((arrow) => [arrow.from, arrow.to]));
  const units = [...Map.groupBy(boxes, (box) => linked.has(box) ? box : groupOf(box)).values()]
    .map((list, i) => ({ ...grid(list, room), list, key: `unit ${i}`, left: 0, right: 0 }));
  const unitOf = new Map(units.map((unit) => [unit.list[0], unit]));
  const ends = (arrow, i) => ({ v: unitOf.get(arrow.from).key, w: unitOf.get(arrow.to).key, name: `arrow ${i}` });
  const isBack = (arrow) => unitOf.get(arrow.from).x > unitOf.get(arrow.to).x;
  const arrange = () => {
    const g = new dagre.graphlib.Graph({ compound: whole, multigraph: true });
    g.setGraph({ rankdir: "LR", ...(whole ? spacing.whole : spacing.block) });
    for (const unit of units) {
      const [first] = unit.list;
      const runs = (back) => (into.get(first) ?? []).filter((a) => isBack(a) === back).map((a) => a.run);
      Object.assign(unit, { left: Math.max(0, ...runs(false)), right: Math.max(0, ...runs(true)) });
      g.setNode(unit.key, { width: unit.left + unit.width + unit.right, height: unit.height });
      if (!whole || !first.node.namespace) continue;
      g.setNode(`namespace ${first.node.namespace}`, {});
      g.setParent(unit.key, `namespace ${first.node.namespace}`);
    }
    arrows.forEach((arrow, i) => g.setEdge(ends(arrow, i), { weight: arrow.from.side || arrow.to.side ? 1 : 3 }));
    dagre.layout(g);
    for (const unit of units) Object.assign(unit, { x: Math.round(g.node(unit.key).x), y: g.node(unit.key).y });
    return g;
  };
  let g = arrange();
  if (labelled.some(isBack)) g = arrange(); // now it is known which labels are at the right of their boxes

  // The boxes of a layer get one width, so that no arrow starts behind a wider box.
  const layers = new Map();
  for (const [x, list] of Map.groupBy(units, (unit) => unit.x)) {
    const half = highest(list, (unit) => unit.left + unit.width + unit.right) / 2;
    layers.set(x, half);
    for (const unit of list) {
      const [box] = unit.list;
      const left = Math.min(highest(list, (other) => other.left), 2 * half - unit.width - unit.right);
      if (linked.has(box)) box.width = 2 * half - left - unit.right;
      shift(unit.list, [], { x: x - half + left, y: unit.y - unit.height / 2 });
    }
  }
  arrows.forEach((arrow, i) => {
    const forward = isBack(arrow) ? -1 : 1;
    arrow.via = g.edge(ends(arrow, i)).points.slice(1, -1).filter(({ x }) => layers.has(Math.round(x)))
      .flatMap(({ x, y }) => [-forward, forward].map((side) => ({ x: x + side * layers.get(Math.round(x)), y })));
    // It turns before the layer of its target, in which other boxes may be wider.
    const { x } = unitOf.get(arrow.to);
    arrow.run = Math.max(headLength, layers.get(x) + forward * (centre(arrow.to).x - x) - arrow.to.width / 2);
    arrow.far = false;
  });
}

/** @type {(boxes: Box[]) => Drawing["frames"]} */
function framesAround(boxes) {
  const inside = boxes.filter((box) => box.node.namespace);
  return [...Map.groupBy(inside, (box) => box.node.namespace)].map(([name, list]) => {
    const { x, y, width, height } = around(list);
    return { name, x: x - framePadding, y: y - frameTitle, width: width + 2 * framePadding,
      height: height + frameTitle + framePadding };
  });
}

/** @type {(boxes: Box[], arrows: Arrow[]) => Rectangle} */
function extent(boxes, arrows) {
  const points = arrows.flatMap((arrow) => arrow.via).map((point) => ({ ...point, width: 0, height: 0 }));
  const labels = arrows.filter((arrow) => arrow.run).map(({ from, to, run }) =>
    ({ ...to, x: from.x < to.x ? to.x - run : to.x + to.width, width: run }));
  return around([...boxes, ...framesAround(boxes), ...points, ...labels]);
}

/** @type {(boxes: Box[], arrows: Arrow[], shape: Drawing["shape"]) => Drawing} moves everything into the picture */
function framed(boxes, arrows, shape) {
  const { x, y, width, height } = extent(boxes, arrows);
  shift(boxes, arrows, { x: margin - x, y: margin - y });
  return { boxes, arrows, shape, frames: framesAround(boxes), width: width + 2 * margin, height: height + 2 * margin };
}

/** @type {(arrow: Arrow, tip: Point, outward: number) => void} outward is 1 at a box's right side, -1 at its left */
function setHead(arrow, tip, outward) {
  arrow.tip = tip;
  arrow.angle = outward > 0 ? 180 : 0;
  arrow.label = { x: tip.x + outward * (headLength + 3 + labelWidth(arrow.edge) / 2), y: tip.y };
}

/** @type {(arrows: Arrow[]) => void} gives each a curve, and spreads their ends along the boxes' sides */
function curve(arrows) {
  const endAt = (box, next) => ({ box, next, outward: next.x >= centre(box).x ? 1 : -1 });
  const pairs = arrows.map(({ from, to, via }) =>
    [endAt(from, via[0] ?? centre(to)), endAt(to, via.at(-1) ?? centre(from))]);
  for (const [box, all] of Map.groupBy(pairs.flat(), (end) => end.box)) {
    for (const [outward, side] of Map.groupBy(all, (end) => end.outward)) {
      side.sort((a, b) => a.next.y - b.next.y).forEach((end, i) => {
        end.x = box.x + (outward > 0 ? box.width : 0);
        end.y = box.y + box.height * (i + 0.5) / side.length;
      });
    }
  }
  arrows.forEach((arrow, n) => {
    const [start, end] = pairs[n];
    const points = [start, ...arrow.via, { x: end.x + end.outward * (arrow.run ?? headLength), y: end.y }];
    const curves = points.slice(1).map((to, i) => {
      const from = points[i];
      const bend = Math.max(Math.abs(to.x - from.x) / 2, arrow.far ? 40 : 0);
      return `C${from.x + start.outward * bend} ${from.y} ${to.x + end.outward * bend} ${to.y} ${to.x} ${to.y}`;
    });
    // The line stops inside the arrow's head.
    arrow.path = `M${start.x} ${start.y}${curves.join("")}H${end.x + 6 * end.outward}`;
    setHead(arrow, { x: end.x, y: end.y }, end.outward);
  });
}

/** @type {(size: {width: number, height: number}, room: Rectangle) => number} */
export const scaleToFit = (size, room) => Math.min(room.width / size.width, room.height / size.height);

/** @type {(list: Box[], own: Arrow[]) => Rectangle & {list: Box[], own: Arrow[]}} moves them to the origin */
function blockOf(list, own) {
  const size = extent(list, own);
  shift(list, own, { x: -size.x, y: -size.y });
  return { ...size, list, own };
}

/**
 * Lays out the whole map in layers. The namespaces and neighbours without any arrow stand in a row below it.
 * @param {import("./graph.js").Part} part
 * @param {Rectangle} room
 * @returns {Drawing}
 */
function inLayers(part, room) {
  const { boxes, arrows } = piecesOf(part);
  const linked = new Set(arrows.flatMap(({ from, to }) => [from, to]).map((box) => box.node.namespace || box));
  const isLayered = (box) => linked.has(box.node.namespace || box);
  const layered = boxes.filter(isLayered);
  layer(layered, arrows, { whole: true, room });
  const above = extent(layered, arrows);
  const loose = boxes.filter((box) => !isLayered(box)).sort((a, b) => Boolean(a.side) - Boolean(b.side));
  const blocks = [...Map.groupBy(loose, groupOf).values()].map((list) => {
    grid(list, room);
    return blockOf(list, []);
  });
  const { width } = shelve(blocks, Math.max(above.width, room.width / 2), blockGap);
  for (const { list, x, y } of blocks) {
    shift(list, [], { x: x + above.x + above.width - width, y: y + above.y + above.height + blockGap });
  }
  const drawing = framed(boxes, arrows, "layers");
  curve(arrows);
  return drawing;
}

/**
 * Lays out each namespace by itself, packs these blocks into the room's shape, and puts the neighbours at both sides.
 * @param {import("./graph.js").Part} part
 * @param {Rectangle} room
 * @param {boolean} routed whether dagre is asked about the arrows within a namespace
 * @returns {Drawing}
 */
function inBlocks(part, room, routed) {
  const { boxes, arrows } = piecesOf(part);
  const inner = Map.groupBy(arrows.filter(({ from, to }) => !from.side && from.node.namespace === to.node.namespace),
    (arrow) => arrow.from.node.namespace);
  const blocks = [...Map.groupBy(boxes.filter((box) => !box.side), (box) => box.node.namespace)].map(([name, list]) => {
    const own = routed && inner.get(name)?.length <= mostRouted ? inner.get(name) : [];
    if (own.length > 0) layer(list, own, { whole: false, room });
    else grid(list, room);
    return blockOf(list, own);
  }).sort((a, b) => b.height - a.height);
  const gap = blockGap;
  let middle = { x: 0, y: 0, width: 0, height: 0 };
  if (blocks.length > 0) {
    const widths = Array.from({ length: 40 }, (_, i) => room.width * 1.06 ** (i - 8));
    const fits = widths.map((width) => scaleToFit(shelve(blocks, width, gap), room));
    middle = shelve(blocks, widths[fits.indexOf(Math.max(...fits))], gap);
  }
  for (const block of blocks) shift(block.list, block.own, block);
  for (const [side, list] of Map.groupBy(boxes.filter((box) => box.side), (box) => box.side)) {
    const { width, height } = shelve(list, 0, 3 * gap);
    const x = side === "clients" ? -width - 2 * gap : middle.width + 2 * gap;
    shift(list, [], { x, y: (middle.height - height) / 2 });
  }
  const drawing = framed(boxes, arrows, "blocks");
  curve(arrows);
  return drawing;
}

/** @type {(boxes: Box[], arrows: Arrow[]) => Box[]} by namespace, and in each the clients before their targets */
function fromTopToBottom(boxes, arrows) {
  const into = Map.groupBy(arrows, (arrow) => arrow.to);
  const seen = new Set();
  const order = [];
  const visit = (box) => {
    if (seen.has(box)) return;
    seen.add(box);
    for (const { from } of into.get(box) ?? []) if (from.node.namespace === box.node.namespace) visit(from);
    order.push(box);
  };
  boxes.filter((box) => !box.side).forEach(visit);
  const at = (side) => boxes.filter((box) => box.side === side);
  return [...at("clients"), ...[...Map.groupBy(order, (box) => box.node.namespace).values()].flat(), ...at("targets")];
}

/**
 * Lays out a map for a phone: one column of boxes. Each client has a lane to the right of it, from which an arrow turns
 * off to each of its targets.
 * @param {import("./graph.js").Part} part
 * @param {Rectangle} room
 * @returns {Drawing}
 */
function inColumn(part, room) {
  const pieces = piecesOf(part);
  const { arrows } = pieces;
  const boxes = fromTopToBottom(pieces.boxes, arrows);
  const row = new Map(boxes.map((box, i) => [box, i]));
  const lanes = [...Map.groupBy(arrows, (arrow) => `${row.get(arrow.from)} ${lookOf(arrow.edge)}`).values()]
    .map((list) => ({ list })).sort((a, b) => urgency(a.list[0].edge) - urgency(b.list[0].edge));
  const into = Map.groupBy(arrows.toSorted((a, b) => row.get(b.from) - row.get(a.from)), (arrow) => arrow.to);
  const outOf = Map.groupBy(lanes, (lane) => lane.list[0].from);
  const width = highest(boxes, (box) => box.width);
  const left = framePadding + 4;
  const right = left + width;
  let y = margin;
  boxes.forEach((box, i) => {
    const before = boxes[i - 1];
    if (before?.node.namespace !== box.node.namespace) {
      y += (before?.node.namespace ? framePadding : 0) + (box.node.namespace ? frameTitle : 0);
    }
    const slots = [...into.get(box) ?? [], ...outOf.get(box) ?? []];
    Object.assign(box, { x: left, y, width, height: Math.max(box.height, slots.length * slotHeight + 2) });
    slots.forEach((user, k) => { user.y = y + box.height / 2 + (k - (slots.length - 1) / 2) * slotHeight; });
    y += box.height + 7;
  });
  // Short lanes lie inside of long ones, and lanes that do not overlap share a track.
  const tracks = [];
  for (const lane of lanes) {
    Object.assign(lane, around([lane, ...lane.list].map((at) => ({ x: 0, y: at.y, width: 0, height: 0 }))),
      { start: lane.y });
  }
  for (const lane of lanes.toSorted((a, b) => a.height - b.height)) {
    const free = tracks.findIndex((track) => track.every((l) => l.y > lane.y + lane.height || lane.y > l.y + l.height));
    lane.track = free < 0 ? tracks.push([]) - 1 : free;
    tracks[lane.track].push(lane);
  }
  const first = right + 26 + Math.max(0, highest(arrows, (arrow) => labelWidth(arrow.edge)));
  const pitch = Math.max(3, Math.min(16, (room.width - first - margin) / Math.max(1, tracks.length - 1)));
  for (const lane of lanes) {
    const x = first + lane.track * pitch;
    for (const arrow of lane.list) {
      const turn = 7 * Math.sign(arrow.y - lane.start);
      arrow.path = `M${right} ${lane.start}H${x - 7}q7 0 7 ${turn}V${arrow.y - turn}q0 ${turn} -7 ${turn}H${right + 6}`;
      setHead(arrow, { x: right, y: arrow.y }, 1);
    }
  }
  return { boxes, arrows, shape: "column", frames: framesAround(boxes), height: y + margin,
    width: (arrows.length > 0 ? first + (tracks.length - 1) * pitch : right + 4) + margin };
}

/** @type {(room: Rectangle) => boolean} */
export const isNarrow = (room) => room.width < 560;

/**
 * @param {import("./graph.js").Part} part which has at least one node
 * @param {Rectangle} room where the drawing is going to be shown
 * @returns {Drawing}
 */
export function layOut(part, room) {
  if (isNarrow(room)) return inColumn(part, room);
  const arrows = part.edges.filter((edge) => !isBadge(edge)).length;
  const small = arrows > 0 && arrows <= mostRouted;
  try {
    return small ? inLayers(part, room) : inBlocks(part, room, true);
  } catch (e) {
    // dagre gives up on a few graphs with parallel edges. The map is still complete without its help.
    console.warn(e);
    return inBlocks(part, room, false);
  }
}
