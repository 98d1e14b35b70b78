// Who reaches whom: the map and the table, which take the place of the cluster, and the packets that they lead to.
import { el, byId, fill } from "./dom.js";
import { hasBlocks, showTable, shortfall, cellTo, notesOf } from "./table.js";
import { lookOf, looks } from "./graph.js";
import { ConnectionMap } from "./map.js";

/**
 * @typedef {import("./table.js").Table & {map?: import("./graph.js").Graph}} Found
 * @typedef {object} Host What the views need of the page.
 * @property {(from: string, cell: import("./table.js").Cell) => void} follow sends a packet, or finds it in a report
 * @property {boolean} sends whether there is a simulator; a report has none
 * @property {() => void} dropPacket
 * @property {() => void} viewChanged
 * @property {() => void} wantTable is called if a view is opened before there is a table
 * @property {() => Set<string>} nodeAddresses
 */

const views = ["map", "table", "cluster"];

/** @type {(graph?: import("./graph.js").Graph) => string} what differs from the earlier input; "" without one */
function changesText(graph) {
  const count = (change) => (graph?.edges ?? []).filter((edge) => edge.change === change).length;
  const counts = [["lost", "lost"], ["unknown", "no longer known"], ["gained", "gained"]]
    .filter(([change]) => count(change) > 0)
    .map(([change, word]) => `${count(change)} ${count(change) === 1 ? "connection" : "connections"} ${word}`);
  if (counts.length > 0) return `${counts.join(", ")}.`;
  return graph?.compared ? "No connection is lost or gained." : "";
}

export class Reach {
  view = "cluster";
  /** @type {Host} */
  #host;
  /** @type {Found | null} */
  #table = null;
  #map;
  #tableWidth = 0;

  /** @param {Host} host */
  constructor(host) {
    this.#host = host;
    this.#map = new ConnectionMap((choice) => this.#follow(choice), (selected) => {
      this.#explain(selected && `${this.#map.connections.name(selected)} is selected. Choose where its packet goes.`);
      host.dropPacket();
    });
    for (const view of views) {
      byId(`open-${view}`).onclick = () => {
        this.open(view);
        if (view !== "cluster" && !this.#table) host.wantTable();
      };
    }
    new ResizeObserver(() => this.#drawTable()).observe(byId("cells"));
  }

  /** @param {string} wanted one of views. A table that an earlier release stored has no map. */
  open(wanted) {
    const view = wanted === "map" && this.#table && !this.#table.map ? "table" : wanted;
    this.view = view;
    for (const other of views) byId(`open-${other}`).setAttribute("aria-pressed", String(other === view));
    document.body.classList.toggle("reach", view !== "cluster");
    byId("reach").hidden = view === "cluster";
    byId("map-view").hidden = view !== "map";
    byId("cells").hidden = view !== "table";
    this.#map.refresh();
    this.#drawTable();
    this.#host.viewChanged();
  }

  /**
   * Shows a table and its map. Without one it says that the table is being computed, or why there is none.
   * @param {Found | null} found
   * @param {{errors?: {text: string}[], edited?: boolean}} [about] edited: the scenario no longer is the manifests'
   */
  show(found, { errors, edited } = {}) {
    this.#table = found;
    this.#tableWidth = 0;
    const note = byId("reach-note");
    const lost = found?.map?.edges?.some((edge) => edge.change === "lost");
    note.classList.toggle("bad", found ? !found.ok || Boolean(lost) : Boolean(errors));
    byId("reach").classList.toggle("old", !found);
    byId("open-map").hidden = Boolean(found && !found.map);
    this.#explain();
    if (!found) {
      fill(byId("cells"));
      return fill(note, errors?.[0].text ?? "Testing the connections …");
    }
    const well = `All targets are reached${hasBlocks(found) ? ", or blocked by policies" : ""}`;
    const state = `${shortfall(found) || (found.rows.length > 0 ? well : "There is no target")}.`;
    const changes = changesText(found.map);
    fill(note, el("b", {}, changes || state), changes && shortfall(found) && ` ${state}`,
      edited && " This describes the edited scenario. Ingresses and routes are tested only in manifests.");
    this.#map.set(found.map ?? {});
    this.open(this.view);
  }

  /** Clears what is selected on the map or in the table. */
  clear() {
    this.#map.clear();
    byId("cells").querySelector("[aria-current]")?.removeAttribute("aria-current");
    this.#explain();
  }

  /** Fills the column at the side while it shows no packet. */
  showSide() {
    if (!this.#table) return fill(byId("details"));
    const notes = notesOf(this.#table);
    const lists = this.view === "map" ? this.#map.sideLists() :
      [el("h2", {}, "Follow a packet"), el("p", {}, "Click a result, or the name of a client.")];
    fill(byId("details"), lists, notes.length > 0 && el("details", { class: "notes", open: notes.some((n) => n.grave) },
      el("summary", {}, `Warnings and assumptions (${notes.length})`), notes.map((note) => el("p", {}, note.text))));
  }

  #drawTable() {
    const width = byId("cells").offsetWidth;
    if (!this.#table || width === 0 || width === this.#tableWidth) return;
    this.#tableWidth = width;
    showTable(this.#table, this.#host.nodeAddresses(), (from, cell) => {
      this.#map.clear();
      this.#explain();
      this.#host.follow(from, cell);
    });
  }

  /** Says below the map what was chosen on it. */
  #explain(...parts) {
    fill(byId("map-choice"), parts.flat());
  }

  /**
   * @param {import("./map.js").Choice} choice
   * @param {string} [port] to dial at the target's Pod, instead of the usual probe
   */
  #follow({ from, to, edge }, port) {
    const { connections } = this.#map;
    const into = connections.edges.filter((e) => e.to === to.id);
    const probe = port ? null : this.#probe(from, to, edge, into);
    const dialled = port ?? to.ports?.[0];
    const target = probe?.to ?? (to.address && [to.address, dialled].filter(Boolean).join(":"));
    const sender = probe?.from ?? from?.address;
    const heading = edge ? connections.describe(edge) :
      `${connections.name(from)} → ${connections.name(to)}: no allowed connection`;
    // A packet shows why it is blocked. It cannot show why its result is unknown, or what is wrong elsewhere.
    const doubts = edge && (edge.verdict === "unknown" || !sender || !target) ? edge.reasons ?? [] : [];
    const ports = sender && to.address && to.ports?.length > 1 && this.#host.sends ? to.ports : [];
    this.#explain(el("b", { class: edge && lookOf(edge) }, `${edge ? looks[lookOf(edge)].sign : ""} ${heading}.`),
      doubts.map((text) => ` ${text}`),
      ports.map((other) => el("button", { onclick: () => this.#follow({ from, to, edge }, other) }, `Try ${other}`)));
    if (sender && target) {
      return this.#host.follow(sender, { text: heading, probe: { to: target, verdict: probe?.verdict } });
    }
    this.#host.dropPacket();
    const absent = connections.name(sender || !from ? to : from);
    byId("map-choice").append(` No packet can be followed: ${absent} is not in the simulated cluster.`);
  }

  /**
   * Returns a connection that was tested between two nodes. The edge's own probe is from one of its clients only, so
   * for another client, and for one without an edge, the table is asked first.
   * @returns {import("./table.js").Probe | undefined}
   */
  #probe(from, to, edge, into) {
    if (edge?.probe && (!from || edge.from === from.id)) return edge.probe;
    if (!from?.address) return undefined;
    const targets = (edge ? [edge] : into.filter((e) => !e.change && e.from !== "outside")).map((e) => e.probe?.to);
    const isTarget = (text) => targets.includes(text) ||
      (!edge && Boolean(to.address) && `${text}:`.startsWith(`${to.address}:`));
    const probe = cellTo(this.#table, from.address, isTarget)?.probe ?? edge?.probe;
    return probe && { ...probe, from: from.address };
  }
}
