// The map of who reaches whom: its filter, what is selected on it, and the lists in the column at the side.
import { el, byId, fill } from "./dom.js";
import { Connections, isClient, looks, lookOf, urgency, portsText } from "./graph.js";
import { layOut, scaleToFit, isNarrow } from "./layout.js";
import { needsOverview, overviewOf } from "./overview.js";
import { paint, legendOf, nodeKind } from "./drawing.js";
import { Viewport } from "./viewport.js";

/**
 * @typedef {import("./graph.js").Vertex} Vertex
 * @typedef {import("./graph.js").Edge} Edge
 * @typedef {{from?: Vertex, to: Vertex, edge?: Edge}} Choice A connection to follow. Without an edge it is not allowed.
 */

// Text is hard to read at a smaller scale, so a larger map starts with only a part in sight.
const leastStartScale = 0.55;
const mostStartScale = 1.25;

// A list at the side has at most this many connections. The filter finds the others.
const mostListed = 200;

const typingPause = 150; // ms; a large map is not laid out again for each letter

const arrowKeys = { ArrowLeft: ["x", -1], ArrowRight: ["x", 1], ArrowUp: ["y", -1], ArrowDown: ["y", 1] };

export class ConnectionMap {
  /** @type {Connections} */
  connections = new Connections({});
  #frame = byId("map");
  #viewport = new Viewport(this.#frame);
  #follow;
  #changed;
  /** @type {import("./drawing.js").Picture | null} */
  #picture = null;
  #drawing = null;
  /** @type {Vertex | null} the workload that was clicked first */
  #selected = null;
  /** @type {Choice | null} */
  #chosen = null;
  /** The width for which the map was laid out; 0 if it has to be laid out again. */
  #width = 0;

  /**
   * @param {(choice: Choice) => void} follow is called for a click on an arrow, or on a second workload
   * @param {(selected: Vertex | null) => void} changed is called when the user selects a workload, or none
   */
  constructor(follow, changed) {
    this.#follow = follow;
    this.#changed = changed;
    this.#frame.addEventListener("click", (e) => this.#click(e.target));
    this.#frame.addEventListener("keydown", (e) => this.#key(e));
    this.#frame.addEventListener("pointerover", (e) => this.#hover(e.target));
    this.#frame.addEventListener("pointerleave", () => this.#hover(this.#frame));
    byId("map-namespace").onchange = byId("map-notable").onchange = () => this.#draw();
    byId("map-collapse").onchange = () => this.#draw();
    let typing;
    byId("map-name").oninput = () => {
      clearTimeout(typing);
      typing = setTimeout(() => this.#draw(), typingPause);
    };
    byId("map-in").onclick = () => this.#viewport.zoom(1.3);
    byId("map-out").onclick = () => this.#viewport.zoom(1 / 1.3);
    byId("map-fit").onclick = () => this.#fit(0);
    new ResizeObserver(() => this.refresh()).observe(this.#frame);
  }

  /** @param {import("./graph.js").Graph} graph */
  set(graph) {
    this.connections = new Connections(graph);
    this.#selected = this.#chosen = null;
    this.#width = 0;
    const { namespaces, edges } = this.connections;
    fill(byId("map-namespace"), el("option", { value: "" }, "All namespaces"),
      namespaces.map((name) => el("option", { value: name }, name)));
    byId("map-name").value = "";
    byId("map-notable").checked = false;
    byId("map-collapse").checked = needsOverview(this.connections);
    byId("map-collapse").parentNode.hidden = !needsOverview(this.connections);
    byId("map-notable").parentNode.hidden = edges.every((edge) => lookOf(edge) === "reached");
    this.refresh();
  }

  /**
   * Replaces the graph with one that has grown, and keeps the filter and the selected workload.
   * @param {import("./graph.js").Graph} graph
   */
  update(graph) {
    const filter = [byId("map-namespace").value, byId("map-name").value, byId("map-notable").checked];
    const selected = this.#selected?.id;
    const expanded = this.connections.nodes.length > 0 && !byId("map-collapse").checked;
    this.set(graph);
    if (expanded) byId("map-collapse").checked = false;
    [byId("map-namespace").value, byId("map-name").value, byId("map-notable").checked] = filter;
    this.#selected = this.connections.byID.get(selected) ?? null;
    if (filter.some(Boolean) || (expanded && needsOverview(this.connections))) this.#draw();
    else this.#highlight();
  }

  /** Lays out the map if it is visible and its width has changed by more than a scroll bar's. */
  refresh() {
    const { width } = this.#viewport.room;
    if (width > 0 && Math.abs(width - this.#width) > 24) this.#draw();
  }

  /** Clears the selection. */
  clear() {
    this.#selected = this.#chosen = null;
    this.#highlight();
  }

  #draw() {
    const { room } = this.#viewport;
    const [namespace, name] = [byId("map-namespace").value, byId("map-name").value];
    let part = this.connections.part({ namespace, name, notable: byId("map-notable").checked });
    byId("map-collapse").disabled = Boolean(namespace || name);
    if (byId("map-collapse").checked && !namespace && !name) part = overviewOf(part);
    this.#width = room.width;
    fill(byId("map-legend"), legendOf(part));
    if (part.nodes.length === 0) {
      this.#picture = this.#drawing = null;
      const why = this.connections.nodes.length > 0 ? "Nothing matches the filter." : "There are no workloads.";
      return fill(this.#frame, el("p", { class: "empty" }, why));
    }
    this.#drawing = layOut(part, room);
    this.#picture = paint(this.#drawing, this.connections, part.matches);
    this.#viewport.show(this.#picture.element, this.#drawing);
    if (isNarrow(room)) this.#viewport.setScale(Math.max(0.7, Math.min(1.1, room.width / this.#drawing.width)));
    else this.#fit(leastStartScale);
    this.#highlight();
  }

  #fit(least) {
    if (!this.#drawing) return;
    this.#viewport.setScale(Math.max(least, Math.min(mostStartScale, scaleToFit(this.#drawing, this.#viewport.room))));
  }

  #edgeAt(target) {
    return this.#picture?.edges.get(target.closest(".link, .ports, .badge"));
  }

  #click(target) {
    const box = this.#picture?.boxes.get(target.closest(".box"));
    const edge = this.#edgeAt(target);
    const namespace = (box?.node ?? edge)?.opens ?? this.#picture?.frames.get(target);
    if (namespace === undefined) {
      if (box) return this.#pick(box.node);
      return edge ? this.#chooseEdge(edge) : this.#select(null);
    }
    byId("map-namespace").value = byId("map-namespace").value === namespace ? "" : namespace;
    this.#draw();
    if (box) this.#focus(this.#picture.boxes.keys().next().value); // the box that had the focus is gone
  }

  #hover(target) {
    const hovered = this.#edgeAt(target);
    for (const [element, edge] of this.#picture?.edges ?? []) element.classList.toggle("hovered", edge === hovered);
  }

  #key(e) {
    const element = e.target.closest(".box");
    if (!element || e.ctrlKey || e.metaKey || e.altKey) return;
    if (e.key === "Enter" || e.key === " ") this.#click(element);
    else if (e.key === "+" || e.key === "-") this.#viewport.zoom(e.key === "+" ? 1.3 : 1 / 1.3);
    else if (arrowKeys[e.key]) this.#focus(this.#nextBox(element, ...arrowKeys[e.key]));
    else return;
    e.preventDefault();
  }

  /** Returns the nearest box in a direction. A step to the side counts double, so that the focus keeps its line. */
  #nextBox(element, axis, direction) {
    const middle = (box) => ({ x: box.x + box.width / 2, y: box.y + box.height / 2 });
    const here = middle(this.#picture.boxes.get(element));
    const other = axis === "x" ? "y" : "x";
    let best = { element, distance: Infinity };
    for (const [candidate, box] of this.#picture.boxes) {
      const ahead = (middle(box)[axis] - here[axis]) * direction;
      const distance = ahead + 2 * Math.abs(middle(box)[other] - here[other]);
      if (ahead > 1 && distance < best.distance) best = { element: candidate, distance };
    }
    return best.element;
  }

  /** The map is one stop for the Tab key: the box that had the focus last. */
  #focus(element) {
    for (const box of this.#picture.boxes.keys()) box.tabIndex = box === element ? 0 : -1;
    element.focus();
  }

  #select(node) {
    this.#selected = node;
    this.#chosen = null;
    this.#highlight();
    this.#changed(node);
  }

  #pick(node) {
    const from = this.#selected;
    if (!from || from === node) return this.#select(from ? null : node);
    const edges = this.connections.edges.filter((edge) => edge.to === node.id && isClient(edge, from));
    this.#choose({ from, to: node, edge: edges.sort((a, b) => urgency(a) - urgency(b))[0] });
  }

  #chooseEdge(edge) {
    const { byID } = this.connections;
    const from = this.#selected && isClient(edge, this.#selected) ? this.#selected : byID.get(edge.from);
    this.#choose({ from, to: byID.get(edge.to), edge });
  }

  #choose(choice) {
    this.#selected = null;
    this.#chosen = choice;
    this.#highlight();
    // The packet is going to replace the list at the side, where the focus would be lost.
    const target = [...this.#picture?.boxes ?? []].findLast(([, box]) => box.node === choice.to);
    if (target && byId("details").contains(document.activeElement)) this.#focus(target[0]);
    this.#follow(choice);
  }

  #highlight() {
    if (!this.#picture) return;
    const node = this.#selected;
    const lit = new Set(node ? this.connections.edges.filter((edge) => edge.to === node.id || isClient(edge, node)) :
      [this.#chosen?.edge].filter(Boolean));
    const ends = new Set([node, this.#chosen?.from, this.#chosen?.to].filter(Boolean));
    const peers = new Set([...lit].flatMap((edge) => [edge.from, edge.to]));
    const fromMany = [...lit].filter((edge) => edge.to === node?.id && edge.from.endsWith("*"));
    const hasEnd = (own) => own.opens && [...ends].some(({ namespace }) => namespace === own.opens);
    this.#picture.element.classList.toggle("focused", ends.size > 0);
    for (const [element, edge] of this.#picture.edges) {
      element.classList.toggle("lit", lit.has(edge));
      if (lit.has(edge) && element.matches(".link")) element.parentNode.append(element); // above others in its lane
    }
    for (const [element, { node: own }] of this.#picture.boxes) {
      element.classList.toggle("lit",
        ends.has(own) || hasEnd(own) || peers.has(own.id) || fromMany.some((e) => isClient(e, own)));
      element.setAttribute("aria-pressed", String(ends.has(own)));
    }
  }

  /** @type {(title: string, edges: Edge[], words: (edge: Edge) => string) => HTMLElement[]} */
  #list(title, edges, words) {
    const item = (edge) => el("li", {}, el("button", {
      class: lookOf(edge), "aria-label": this.connections.describe(edge), onclick: () => this.#chooseEdge(edge),
    }, el("b", {}, looks[lookOf(edge)].sign || "✓"),
    el("span", {}, words(edge), " ", el("small", {}, portsText(edge)))));
    const listed = edges.toSorted((a, b) => urgency(a) - urgency(b)).slice(0, mostListed);
    return edges.length === 0 ? [] : [
      el("h3", {}, `${title} (${edges.length})`), el("ul", { class: "connections" }, listed.map(item)),
      edges.length > mostListed && el("p", {}, `${edges.length - mostListed} more are only on the map.`),
    ];
  }

  /** @returns {HTMLElement[]} the connections of the selected workload, or else those that need attention */
  sideLists() {
    const { connections } = this;
    const node = this.#selected;
    const target = (edge) => connections.name(connections.byID.get(edge.to));
    if (!node) {
      const titles = { lost: "Lost", unreached: "Failing", unknown: "Unknown", gained: "Gained" };
      return [
        el("h2", {}, "Follow a packet"),
        el("p", {}, "Click an arrow, or two workloads in turn. If there is no arrow, the packet shows what blocks it."),
        ...Object.entries(titles).flatMap(([look, title]) => this.#list(title,
          connections.edges.filter((e) => lookOf(e) === look), (e) => `${connections.clients(e)} → ${target(e)}`)),
      ];
    }
    const incoming = connections.edges.filter((edge) => edge.to === node.id);
    const outgoing = connections.edges.filter((edge) => edge.to !== node.id && isClient(edge, node));
    return [
      el("h2", {}, connections.name(node)),
      el("p", {}, `A ${nodeKind(node)}. Click another one to send a packet there.`),
      ...this.#list("Connections from", incoming, (edge) => connections.clients(edge)),
      ...this.#list("Connections to", outgoing, target),
      incoming.length + outgoing.length === 0 && el("p", {}, "It has no connections."),
    ];
  }
}
