// The overview of a large map: one box for each namespace, with badges that count the connections into it.
import { isFromMany, looks, lookOf, urgency } from "./graph.js";

// A map with more boxes than these starts as an overview.
const mostBoxes = 30;
// If more pairs of namespaces are connected, badges take the place of their arrows.
const mostPairs = 24;

/** @type {(connections: import("./graph.js").Connections) => boolean} */
export const needsOverview = ({ nodes, qualified }) => qualified && nodes.length > mostBoxes;

const counted = (n, word) => `${n} ${word}${n === 1 ? "" : "s"}`;
const distinct = (list, value) => new Set(list.map(value)).size;

/**
 * Collapses the namespaces of a part. The nodes and edges that stand for others have the namespace that a click opens
 * in "opens", and their description in "about".
 * @param {import("./graph.js").Part} part
 * @returns {import("./graph.js").Part}
 */
export function overviewOf(part) {
  const boxOf = new Map(); // by the ID of a node, or of all workloads of a namespace
  const boxes = [...Map.groupBy(part.nodes, (node) => node.namespace || node)].map(([name, list]) => {
    const box = list[0].namespace ? {
      id: `namespace ${name}`, name, title: `${name} (${list.length})`, kind: "workload", opens: name,
      assumed: list.every(({ assumed }) => assumed), about: `Namespace ${name}: ${counted(list.length, "workload")}`,
    } : list[0];
    for (const { id } of [...list, { id: `${box.opens}/*` }]) boxOf.set(id, box);
    return box;
  });
  const links = part.edges.map((edge) => {
    const [from, to] = [boxOf.get(edge.from), boxOf.get(edge.to)];
    const topic = lookOf(edge) !== "reached" ? lookOf(edge) : edge.open || (isFromMany(edge) && !from) ? "open" :
      from.opens ? "namespaces" : from.id;
    return { edge, from, to, topic };
  }).filter(({ from, to, topic }) => topic !== "namespaces" || from !== to)
    .sort((a, b) => urgency(a.edge) - urgency(b.edge) || a.topic.localeCompare(b.topic));
  const pair = ({ from, to }) => `${from.id} ${to.id}`;
  const hasArrows = distinct(links.filter(({ topic }) => topic === "namespaces"), pair) <= mostPairs;
  const isArrow = ({ topic }) => hasArrows && topic === "namespaces";
  const groups = Map.groupBy(links, (link) => isArrow(link) ? pair(link) : `${link.topic} ${link.to.id}`);
  const edges = [...groups.values()].map((list) => {
    const [{ edge: { verdict, change }, from, to }] = list;
    const edge = { to: to.id, ports: [], verdict, change, opens: to.opens ?? "" };
    if (!isArrow(list[0])) return { ...edge, from: to.id, label: badgeOf(list), about: `${to.name}: ${badgeOf(list)}` };
    return { ...edge, from: from.id, label: "", about: `${from.name} → ${to.name}: ${counted(list.length, "arrow")}` };
  });
  const nodes = boxes.filter((box) => box.opens || edges.some((edge) => edge.to === box.id));
  return { nodes, edges, matches: new Set(nodes) };
}

/** Returns the text for links that have the same topic and the same target. */
function badgeOf(list) {
  const [{ edge, from, to, topic }] = list;
  const { sign, word } = looks[lookOf(edge)];
  const targets = distinct(list, (link) => link.edge.to);
  if (sign) return `${sign} ${word}: ${list.length}`;
  if (topic === "open") return to.opens ? `${targets} open to other namespaces` : "from all";
  if (topic === "namespaces") return `from ${counted(distinct(list, (link) => link.from), "namespace")}`;
  return `${targets} reached from ${from.name}`;
}
