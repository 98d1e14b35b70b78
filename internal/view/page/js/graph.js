// The connections as a graph: which part of it the map shows, and the words for its nodes and edges.

/**
 * Vertex, Edge and Graph are Node, Edge and Map of internal/try/reach/graph.go.
 * @typedef {{id: string, name: string, namespace?: string, kind: string, assumed?: boolean, address?: string,
 *   ports?: string[], change?: string, anyone?: boolean, title: string}} Vertex
 * @typedef {{from: string, to: string, ports: string[], verdict: string, change?: string, reasons?: string[],
 *   probe?: import("./table.js").Probe, open?: boolean, covered?: boolean, label?: string}} Edge
 *   markOpenPorts sets open and covered. Only the edges of an overview have a label.
 * @typedef {{nodes: Vertex[], edges: Edge[], compared?: boolean}} Graph
 * @typedef {{namespace: string, name: string, notable: boolean}} Filter
 * @typedef {{nodes: Vertex[], edges: Edge[], matches: Set<Vertex>}} Part The nodes include the peers of the matches.
 */

/** @type {(edge: Edge) => boolean} whether its clients are all workloads, or those of a namespace */
export const isFromMany = (edge) => edge.from === "*" || edge.from.endsWith("/*");

/** @type {(edge: Edge) => boolean} whether it is drawn inside its target, instead of between two nodes */
export const isBadge = (edge) => isFromMany(edge) || edge.open || edge.from === edge.to;

/** @type {(edge: Edge, node: Vertex) => boolean} whether the node is one of the edge's clients */
export const isClient = (edge, node) => edge.from === node.id ||
  ((edge.from === "*" || edge.from === `${node.namespace}/*`) && !node.assumed && edge.to !== node.id &&
    node.id.startsWith(`${node.namespace}/`));

/** How edges are drawn, the most important first. Each look has a sign, so that colour is never the only difference. */
export const looks = {
  lost: { sign: "−", word: "lost" },
  dropped: { sign: "✗", word: "dropped" },
  audited: { sign: "!", word: "denied, but only audited" },
  rejected: { sign: "∅", word: "no endpoint" },
  unreached: { sign: "✗", word: "fails" },
  unknown: { sign: "?", word: "unknown" },
  gained: { sign: "+", word: "gained" },
  reached: { sign: "", word: "allowed" },
};

/** @type {(edge: Edge) => keyof looks} A gained connection that does not work is never shown as a success. */
export function lookOf(edge) {
  if (edge.change === "lost") return "lost";
  if (["dropped", "audited", "rejected"].includes(edge.verdict)) return edge.verdict; // of towtank observe
  if (edge.verdict === "reached") return edge.change === "gained" ? "gained" : "reached";
  return edge.verdict === "unreached" ? "unreached" : "unknown";
}

/** @type {(edge: Edge) => number} its place in looks */
export const urgency = (edge) => Object.keys(looks).indexOf(lookOf(edge));

/** @type {(edge: Edge) => string} */
export const portsText = (edge) => edge.ports.map((port) => port.replace(/\/tcp$/, "")).join(", ");

/** @type {(edge: Edge) => string} who dials, as a badge says it */
export function badgeClients(edge) {
  if (edge.open) return "any namespace";
  if (!isFromMany(edge)) return "itself";
  return edge.from === "*" ? "all" : `all in ${edge.from.slice(0, -2)}`;
}

const labelPorts = 2;

/** @type {(edge: Edge) => string} the short text on an arrow or a badge */
export function edgeLabel(edge) {
  if (edge.label !== undefined) return edge.label;
  const ports = portsText({ ports: edge.ports.slice(0, labelPorts) }) + (edge.ports.length > labelPorts ? ", …" : "");
  const badge = isBadge(edge) && `from ${badgeClients(edge)}${ports && ":"}`;
  return [looks[lookOf(edge)].sign, badge, ports].filter(Boolean).join(" ");
}

const titleLength = 30;

/** @type {(text: string) => string} Long names often differ only at the end, so the middle is cut. */
const shortened = (text) =>
  text.length > titleLength ? `${text.slice(0, titleLength - 11)}…${text.slice(-10)}` : text;

/** @type {(node: Vertex) => string} the text in its box */
export const boxTitle = (node) =>
  [(node.change === "lost" || node.change === "gained") && looks[node.change].sign, node.title]
    .filter(Boolean).join(" ");

// Without policies every workload is a peer of every other, and a filter that kept them all would be of no use.
const mostOpenPeers = 12;

// A map with more arrows than these draws those to open ports as one badge.
const mostArrows = 30;

/**
 * Marks as open the edges by which a Pod without labels in another namespace reaches a workload, and as covered the
 * edges of other workloads that add no port to them.
 * @param {Edge[]} edges
 * @param {Map<string, Vertex>} byID
 */
function markOpenPorts(edges, byID) {
  const plain = edges.filter((edge) => lookOf(edge) === "reached" && byID.get(edge.to).kind === "workload");
  for (const into of Map.groupBy(plain, (edge) => edge.to).values()) {
    const open = into.find((edge) => byID.get(edge.from)?.anyone);
    if (!open) continue;
    open.open = true;
    for (const edge of into) {
      edge.covered = edge !== open && (isFromMany(edge) || byID.get(edge.from).kind === "workload") &&
        edge.ports.length >= Math.min(1, open.ports.length) && edge.ports.every((port) => open.ports.includes(port));
    }
  }
}

/** Connections indexes a graph. */
export class Connections {
  /** @param {Graph} graph It may come from a link, so edges without both of their ends are dropped. */
  constructor(graph) {
    this.nodes = (graph.nodes ?? []).map((node) => ({ ...node }));
    for (const [title, alike] of Map.groupBy(this.nodes, (node) => shortened(node.name))) {
      for (const node of alike) node.title = alike.every(({ name }) => name === node.name) ? title : node.name;
    }
    this.byID = new Map(this.nodes.map((node) => [node.id, node]));
    this.edges = (graph.edges ?? []).filter((e) => this.byID.has(e.to) && (isFromMany(e) || this.byID.has(e.from)))
      .map((edge) => ({ ...edge, ports: edge.ports ?? [] }));
    if (this.edges.filter((edge) => !isBadge(edge)).length > mostArrows) markOpenPorts(this.edges, this.byID);
    this.namespaces = [...new Set(this.nodes.map((node) => node.namespace).filter(Boolean))].sort();
    this.qualified = new Set(this.nodes.filter((n) => n.namespace && !n.assumed).map((n) => n.namespace)).size > 1;
  }

  /** @type {(node: Vertex) => string} its name, with the namespace if the input has several */
  name(node) {
    return node.namespace && (this.qualified || node.assumed) ? `${node.namespace}/${node.name}` : node.name;
  }

  /** @type {(edge: Edge) => string} */
  clients(edge) {
    if (!isFromMany(edge)) return this.name(this.byID.get(edge.from));
    return edge.from === "*" ? "every workload" : `every workload in ${edge.from.slice(0, -2)}`;
  }

  /** @type {(edge: Edge) => string} */
  describe(edge) {
    const ports = edge.ports.length > 0 ? ` on ${portsText(edge)}` : "";
    return `${this.clients(edge)} → ${this.name(this.byID.get(edge.to))}${ports}: ${looks[lookOf(edge)].word}`;
  }

  /** @type {(filter: Filter) => Part} the nodes that match, their connections, and the other ends of these */
  part({ namespace, name, notable }) {
    const wanted = name.trim().toLowerCase();
    const matches = new Set(this.nodes.filter((node) => (!namespace || node.namespace === namespace) &&
      `${node.id} ${node.name}`.toLowerCase().includes(wanted)));
    const candidates = this.edges.filter((edge) => !notable || lookOf(edge) !== "reached");
    const isMatch = (id) => matches.has(this.byID.get(id));
    const own = candidates.filter((edge) => isMatch(edge.from) || isMatch(edge.to));
    const direct = own.length > mostOpenPeers ? own.filter((edge) => !edge.covered) : own;
    const ends = new Set(direct.flatMap((edge) => edge.open ? [edge.to] : [edge.from, edge.to]));
    const members = [...matches];
    const open = candidates.filter((edge) => isFromMany(edge) && !isMatch(edge.to) &&
      members.some((node) => isClient(edge, node)));
    const shared = open.filter((edge) => open.length <= mostOpenPeers || ends.has(edge.to) ||
      this.byID.get(edge.to).kind !== "workload");
    for (const edge of shared) ends.add(edge.to);
    const nodes = this.nodes.filter((node) => ends.has(node.id) || (matches.has(node) && (!notable || node.change)));
    return { nodes, edges: [...direct, ...shared], matches };
  }
}
