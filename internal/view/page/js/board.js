// The whiteboard: Services, nodes with their Pods, routers and hosts outside, and the wires between them.
import { el, svg, byId, fill } from "./dom.js";

const board = byId("board");
const back = svg("svg", { "aria-hidden": "true" });
const front = svg("svg", { class: "front", "aria-hidden": "true" });
const dense = 15; // with more Pods than that on a node, a Pod is a square
const many = 6; // with more nodes or Services than that, they are drawn without their addresses

const short = (name) => name.replace(/^default\//, "");

// labelOf says to a screen reader what one sees.
function labelOf(t) {
  const what = { pod: "Pod", service: "Service", egress: "Egress", host: "host outside", node: "node", router: "router" }[t.kind];
  return `${what} ${t.name}${t.ips ? " " + t.ips[0] : ""}${t.wrong ? ": " + t.wrong : ""}`;
}

function chip(t, pick) {
  const under = t.wrong || (t.kind === "pod" ? "" : [t.ips?.[0], t.kind === "service" && t.ports?.[0]?.replace(/[:/].*/, "")].filter(Boolean).join(":"));
  return el("button", {
    class: `thing ${t.kind}${t.wrong ? " wrong" : ""}`, "data-id": t.id, "aria-label": labelOf(t), title: labelOf(t), onclick: () => pick(t),
  }, short(t.name), under && el("small", {}, under));
}

const cardID = (node, card) => `card/${node.name}/${card.network}`;

// cardChip shows the second card of a node in one network.
function cardChip(node, card) {
  return el("span", { class: `nic${card.wrong ? " wrong" : ""}`, "data-id": cardID(node, card), title: `${card.name} in ${card.network}` },
    `${card.name} · ${card.wrong || card.ip}`);
}

const elements = new Map(); // by id of the thing; of nodes also their box, "box node/n1"
const parts = new Map(); // what is drawn: {key, element}, by name

// part makes a part of the whiteboard anew if its key is another one than before.
function part(name, key, make) {
  const old = parts.get(name);
  if (old?.key === key) return old.element;
  const element = make();
  parts.set(name, { key, element });
  for (const e of element.querySelectorAll("[data-id]")) elements.set(e.dataset.id, e);
  if (element.dataset.id) elements.set(element.dataset.id, element);
  if (element.dataset.box) elements.set("box " + element.dataset.box, element);
  return element;
}

const look = (t) => [t.id, t.ips, t.wrong, t.ports, t.cards];

function row(name, label, list, pick) {
  return list.length > 0 && part(name, JSON.stringify(list.map(look)), () => el("section", { class: `row ${name}`, "aria-label": label },
    el("h3", { class: "label" }, label), list.map((t) => chip(t, pick))));
}

let drawn = "";

// drawBoard shows things, or says why there are none. What it costs depends on what changed, not on how much there is.
export function drawBoard(things, pick, why) {
  const all = [...things.values()];
  const of = (kind) => all.filter((t) => t.kind === kind);
  const nodes = of("node");
  if (nodes.length === 0) {
    fill(board, why ? el("p", { class: "empty" }, why) : el("div", { class: "empty" }, el("b", {}, "There is no cluster yet"), "Write ", el("code", {}, "nodes n1 n2"), " into the scenario, or open an example."));
    drawn = "";
    return;
  }
  const focused = board.contains(document.activeElement) ? document.activeElement.dataset.id : null;
  const pods = Map.groupBy(of("pod"), (p) => p.node ?? "");
  const egresses = Map.groupBy(of("egress"), (e) => e.node ?? "");
  board.classList.toggle("dense", [...pods.values()].some((list) => list.length > dense));
  board.classList.toggle("many-nodes", nodes.length > many);
  board.classList.toggle("many-services", of("service").length > many);
  const boxes = nodes.map((n) => {
    const [here, leaving] = [pods.get(n.name) ?? [], egresses.get(n.name) ?? []];
    return part(n.id, JSON.stringify([look(n), here.map(look), leaving.map(look)]), () => el("div", { class: `node${n.wrong ? " wrong" : ""}${n.wrong === "off" ? " off" : ""}`, "data-box": n.id },
      el("button", { "data-id": n.id, "aria-label": labelOf(n), onclick: () => pick(n) }, n.name, el("span", {}, n.wrong || n.ips?.[0])),
      el("div", { class: "pods" }, here.map((t) => chip(t, pick))),
      el("div", { class: "egresses" }, leaving.map((t) => chip(t, pick))),
      (n.cards ?? []).map((card) => cardChip(n, card)),
      el("i", { class: "switch", title: "Open vSwitch" })));
  });
  const frame = part("nodes", "", () => el("section", { class: "row nodes", "aria-label": "Nodes" }));
  if (boxes.length !== frame.children.length || boxes.some((b, i) => b !== frame.children[i])) frame.replaceChildren(...boxes);
  const rows = [back, row("services", "Services", of("service"), pick), frame,
    row("waiting", "On no node", [...(pods.get("") ?? []), ...(egresses.get("") ?? [])], pick), row("outside", "Outside the cluster", [...of("router"), ...of("host")], pick), front].filter(Boolean);
  if (rows.length !== board.children.length || rows.some((r, i) => r !== board.children[i])) board.replaceChildren(...rows);
  if (focused && document.activeElement.dataset?.id !== focused) elements.get(focused)?.focus({ preventScroll: true });
  const height = `${board.clientWidth} ${board.clientHeight} ${frame.clientHeight} ${nodes.map((n) => n.name + n.wrong + JSON.stringify(n.cards))} ${of("host").length + of("router").length} ${JSON.stringify(things.get("network") ?? "")}`;
  if (height !== drawn) wires(things);
  drawn = height;
}

export function mark(id, name) {
  for (const e of board.querySelectorAll("." + name)) e.classList.remove(name);
  for (const one of [id].flat()) {
    const e = elements.get(one);
    if (e && board.contains(e)) e.classList.add(name);
  }
}

// place is where something is, relative to the board: its middle, its edge, or of a node the plug at its lower right, to
// which a lane leads along its right side.
function place(id, where = "middle") {
  const e = elements.get(where === "plug" ? "box " + id : id);
  if (!e || !board.contains(e)) return null;
  const r = e.getBoundingClientRect();
  const b = board.getBoundingClientRect();
  const x = { plug: r.right - 12, right: r.right }[where] ?? r.left + r.width / 2;
  const y = { plug: r.bottom, top: r.top }[where] ?? r.top + r.height / 2;
  return { x: x - b.left, y: y - b.top };
}

// Each row of nodes has a bus below it, on which hang what is outside if it is the last one, and a trunk at the left joins
// the rows.
const busBelow = 15;
const trunk = 3;

let buses = []; // their heights, from the top

// busOf returns the height of the bus to which a node, a router or a host is plugged.
const busOf = (id) => (id.startsWith("node/") ? place(id, "plug").y + busBelow : buses.at(-1));

function wires(things) {
  back.replaceChildren();
  const groups = things.get("network")?.cut ?? [];
  const largest = groups.reduce((a, b) => (b.length > a.length ? b : a), []);
  const cut = new Set(groups.filter((g) => g !== largest).flat());
  const plugged = [...things.values()].filter((t) => ["node", "router", "host"].includes(t.kind) && place(t.id));
  buses = [...new Set(plugged.filter((t) => t.kind === "node").map((t) => Math.round(busOf(t.id))))].sort((a, b) => a - b);
  const lossy = new Set((things.get("network")?.losses ?? []).flatMap((l) => [l.a, l.b]));
  const line = (d, wrong) => back.append(svg("path", { class: `wire ${wrong || ""}`, d }));
  const rows = Map.groupBy(plugged, (t) => Math.round(busOf(t.id)));
  for (const [y, row] of rows) {
    const xs = row.map((t) => {
      const p = place(t.id, t.kind === "node" ? "plug" : "top");
      line(`M${p.x} ${p.y}V${y}`, (cut.has(t.name) || t.wrong === "off") ? "cut" : lossy.has(t.name) && "lossy");
      return p.x;
    });
    line(`M${buses.length > 1 ? trunk : Math.min(...xs)} ${y}H${Math.max(...xs)}`);
  }
  if (buses.length > 1) line(`M${trunk} ${buses[0]}V${buses.at(-1)}`);
  // A second card has a wire of its own to the router of its network.
  for (const node of plugged) {
    for (const card of node.cards ?? []) {
      const from = place(cardID(node, card));
      const to = place(`router/${card.network}`, "top");
      if (!from || !to) continue;
      const isCut = card.wrong || node.wrong === "off";
      line(`M${from.x} ${from.y}C${from.x} ${to.y} ${to.x} ${from.y} ${to.x + 12} ${to.y}`, `second ${isCut ? "cut" : ""}`);
    }
  }
}

// pathOf draws the line through the stops: within a node by its switch, between machines by the wires.
function pathOf(stops) {
  const known = stops.filter((s) => s.id && place(s.id));
  const points = [];
  const to = (x, y) => points.push([x, y]);
  const outside = (s) => s && !s.id.startsWith("pod/");
  known.forEach((stop, i) => {
    const [before, next] = [known[i - 1], known[i + 1]];
    if (stop.id.startsWith("pod/")) {
      // A Pod is on the lane of its node.
      const edge = place(stop.id, "right");
      const lane = [before, next].find((s) => s?.id.startsWith("node/"));
      const x = lane ? place(lane.id, "plug").x : edge.x;
      if (before) to(x, edge.y);
      to(edge.x, edge.y);
      if (next) to(x, edge.y);
      return;
    }
    const node = stop.id.startsWith("node/");
    const plug = place(stop.id, node ? "plug" : "top");
    const bus = busOf(stop.id);
    if (outside(before)) {
      if (Math.abs(busOf(before.id) - bus) > 2) { to(trunk, busOf(before.id)); to(trunk, bus); }
      to(plug.x, bus);
    }
    to(plug.x, node ? plug.y - 12 : plug.y);
    if (outside(next)) to(plug.x, bus);
  });
  return points.filter(([x, y], i) => i === 0 || Math.abs(x - points[i - 1][0]) + Math.abs(y - points[i - 1][1]) > 0.5);
}

let running = 0;
const motion = byId("motion");
motion.checked = !matchMedia("(prefers-reduced-motion: reduce)").matches;

export function clearWay() {
  running++;
  front.replaceChildren();
  mark([], "on-way");
  mark([], "ends-here");
}

// arrows returns a head for each stretch of a line that has room for one, at a share of its length.
function arrows(points, name, share) {
  const heads = svg("g", { class: `arrows ${name}` });
  points.slice(1).forEach(([x, y], i) => {
    const [dx, dy] = [x - points[i][0], y - points[i][1]];
    if (Math.hypot(dx, dy) < 26) return;
    heads.append(svg("path", { class: "arrow", d: "M6 0l-11 5.5v-11z",
      transform: `translate(${x - dx * (1 - share)} ${y - dy * (1 - share)}) rotate(${Math.atan2(dy, dx) * 180 / Math.PI})` }));
  });
  return heads;
}

// endMark is the sign of a packet that is refused or dropped there.
function endMark([x, y], verdict) {
  const sign = svg("g", { class: `ends ${verdict}`, transform: `translate(${x} ${y})` });
  sign.append(svg("circle", { class: "end-disc", r: 11 }), svg("path", { class: "end", d: verdict === "reject" ? "M-5 0H5" : "M-4 -4l8 8m0 -8l-8 8" }));
  return sign;
}

// reveal scrolls as little as it takes to see things; of those that do not fit together, the last.
export function reveal(...ids) {
  for (const id of ids) {
    const e = elements.get("box " + id) ?? elements.get(id);
    if (e && board.contains(e)) e.scrollIntoView({ block: "nearest" });
  }
}

// showWay draws the way there and back, and has a dot travel it.
export function showWay(stops, packet, services) {
  clearWay();
  const mine = running;
  const turn = stops.findIndex((s) => s.back);
  const there = pathOf(turn < 0 ? stops : stops.slice(0, turn));
  const refused = packet.verdict === "reject";
  const home = turn < 0 ? [] : pathOf(stops.slice(refused ? turn - 1 : turn)).map(([x, y]) => [x + 6, y + 6]);
  front.classList.toggle("refused", refused);
  const draw = (points, name) => {
    if (points.length < 2) return null;
    const path = svg("path", { class: `way ${name}`, d: "M" + points.map((p) => p.join(" ")).join("L") });
    front.append(path);
    return path;
  };
  const legs = [draw(there, "there"), draw(home, "back")].filter(Boolean);
  mark([...stops.map((s) => s.id).filter((id) => id && !id.startsWith("node/")), ...services], "on-way");
  const finish = () => front.prepend(arrows(there, "there", 0.5), arrows(home, "back", 0.7));
  const bad = stops.find((s) => s.bad);
  mark(bad?.id && !bad.id.startsWith("node/") ? bad.id : [], "ends-here");
  const end = bad && (refused || home.length === 0 ? there : home).at(-1);
  if (end) front.append(endMark(bad.id?.startsWith("pod/") ? [end[0] + 6, end[1]] : end, packet.verdict));
  if (!motion.checked || legs.length === 0) return finish();
  const dot = svg("circle", { class: "dot", r: 8 });
  front.append(dot);
  const lengths = legs.map((l) => l.getTotalLength());
  const speed = Math.max(0.35, lengths.reduce((a, b) => a + b, 0) / 2600); // pixels in a millisecond
  legs.forEach((l, i) => { l.style.strokeDasharray = i === 0 ? `${lengths[0]}` : ""; });
  let began;
  const step = (now) => {
    if (mine !== running) return;
    began ??= now;
    let gone = (now - began) * speed;
    const leg = gone <= lengths[0] || legs.length === 1 ? 0 : 1;
    if (leg === 0) legs[0].style.strokeDashoffset = Math.max(0, lengths[0] - gone);
    else { legs[0].style.strokeDashoffset = 0; gone -= lengths[0]; }
    if (legs[1]) legs[1].style.visibility = leg === 1 ? "visible" : "hidden";
    const at = legs[leg].getPointAtLength(Math.min(gone, lengths[leg]));
    dot.setAttribute("cx", at.x);
    dot.setAttribute("cy", at.y);
    if (leg < legs.length - 1 || gone < lengths[leg]) requestAnimationFrame(step);
    else { dot.remove(); finish(); }
  };
  requestAnimationFrame(step);
}

// onResize has f called when the board has another size: wires and ways are drawn anew.
export function onResize(f) {
  let width = 0;
  new ResizeObserver(([entry]) => {
    if (Math.abs(entry.contentRect.width - width) > 1) {
      width = entry.contentRect.width;
      drawn = "";
      f();
    }
  }).observe(board);
}
