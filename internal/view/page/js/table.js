// Who reaches whom: the table of towtank try. docs/reference/try.md describes its JSON.
import { el, byId, fill } from "./dom.js";

/**
 * @typedef {{from?: string, to: string, verdict: string}} Probe
 * @typedef {{verdict: string, text: string, as?: string[], reasons?: number[], probe?: Probe}} Cell
 * @typedef {{to: string, inside: Cell, except?: Object<string, Cell>, outside: Cell}} Row
 * @typedef {{ok: boolean, clients: {name: string, workload: string}[], outside?: string, rows: Row[],
 *   reasons: string[], realNodes?: string[], warnings?: string[], assumed?: string[], leftOut?: string[],
 *   unmet?: string[], notChecked?: string[], notes?: string[]}} Table
 * @typedef {(from: string, cell: Cell) => void} Follow
 */

const verdictsByGravity = ["unreached", "unknown", "blocked", "reached", "none"];

// Of more rows the rest is only counted; of more clients there is no column for each.
const mostRows = 500;
const mostClients = 40;

// A longer list of clients is folded, and its names are created when it is opened.
const mostUnfolded = 12;

/** @type {(table: Table, row: Row) => [string, Cell][]} */
const cellsOf = (table, row) => table.clients.map(({ name }) =>
  [name, Object.hasOwn(row.except ?? {}, name) ? row.except[name] : row.inside]);

/** @type {(table: Table, row: Row) => number} the index of its worst verdict in verdictsByGravity */
function gravityOf(table, row) {
  const others = Object.values(row.except ?? {});
  const cells = [row.outside, ...others, ...(others.length < table.clients.length ? [row.inside] : [])];
  return cells.reduce((worst, cell) => Math.min(worst, verdictsByGravity.indexOf(cell.verdict)), Infinity);
}

/**
 * Says in a few words how many targets fail, and of how many nothing is known; "" if all are reached.
 * @param {Table} table
 * @returns {string}
 */
export function shortfall(table) {
  const count = (gravity) => table.rows.filter((row) => gravityOf(table, row) === gravity).length;
  return [[count(0), "target", "not reached"], [table.unmet?.length, "expectation", "not met"],
    [count(1), "target", "not known"]].filter(([n]) => n > 0)
    .map(([n, noun, what]) => `${n} ${noun}${n === 1 ? "" : "s"} ${what}`).join(", ");
}

/** @type {(table: Table) => boolean} whether policies block somebody */
export const hasBlocks = (table) =>
  table.rows.some((row) => verdictsByGravity[gravityOf(table, row)] === "blocked");

/** @type {(table: Table, client: string, isTarget: (to: string) => boolean) => Cell | undefined} */
export function cellTo(table, client, isTarget) {
  const inside = table.clients.some(({ name }) => name === client);
  if (!inside && client !== table.outside) return undefined;
  const cellOf = (row) => Object.hasOwn(row.except ?? {}, client) ? row.except[client] : row.inside;
  return table.rows.map((row) => inside ? cellOf(row) : row.outside)
    .find((cell) => cell.probe && isTarget(cell.probe.to));
}

/** @type {(table: Table) => {text: string, grave: boolean}[]} what the results do not say */
export const notesOf = (table) =>
  [["Not as expected", table.unmet, true], ["Real nodes", table.realNodes, true], ["Warning", table.warnings, true],
    ["Not checked", table.notChecked, true], ["Note", table.notes, false], ["Left out", table.leftOut, false],
    ["Assumed", table.assumed, false]]
    .flatMap(([title, list, grave]) => (list ?? []).map((text) => ({ text: `${title}: ${text}`, grave })));

/** @type {(text: string) => (HTMLElement | string)[]} a name that is broken only after a space or a slash */
const unbroken = (text) => text.split(/(?<=[ /])/).flatMap((part) =>
  [el("span", { class: "name" }, part.trimEnd()), part.endsWith(" ") ? " " : el("wbr")]);

/** @type {(table: Table) => Map<string, string>} the workload of each client, without a namespace that all share */
function workloadNames(table) {
  const names = table.clients.map(({ name, workload }) => [name, workload?.replace(/^\S+ /, "") || name]);
  const namespaces = new Set(names.map(([, text]) => text.split("/")[0]));
  return new Map(names.map(([name, text]) => [name, namespaces.size === 1 ? text.replace(/^[^/]*\//, "") : text]));
}

/** @type {(text: string, to: string, sent: [string, Cell], follow: Follow) => HTMLElement | string} */
function packetButton(text, to, [client, cell], follow) {
  const from = cell.probe?.from ?? client;
  const onclick = (e) => {
    byId("cells").querySelector("[aria-current]")?.removeAttribute("aria-current");
    e.currentTarget.setAttribute("aria-current", "true");
    follow(from, cell);
  };
  return cell.probe ? el("button", { onclick, title: `Follow a packet from ${from} to ${to}` }, text) : text;
}

/** @type {(row: Row, sent: [string, Cell], follow: Follow) => HTMLElement} */
const resultCell = (row, sent, follow) =>
  el("td", { class: `result ${sent[1].verdict}` }, packetButton(sent[1].text, row.to, sent, follow));

/**
 * Groups the clients of a row by their results: failures first, then who reaches the target, then who is blocked.
 * @param {Table} table
 * @param {Row} row
 * @param {Set<string>} nodes their addresses
 * @returns {[string, Cell][][]}
 */
function groupsOf(table, row, nodes) {
  const cells = cellsOf(table, row).map(([name, cell]) =>
    [name, cell.verdict === "reached" && cell.as?.length > 0 && cell.as.every((ip) => nodes.has(ip))
      ? { ...cell, text: "✓ as its node" } : cell]);
  if (table.outside) cells.push([table.outside, row.outside]);
  const place = ([[, cell]]) => ["unreached", "unknown", "reached", "blocked"].indexOf(cell.verdict);
  const groups = Map.groupBy(cells.filter(([, cell]) => cell.verdict !== "none"), ([, cell]) => cell.text);
  return [...groups.values()].sort((a, b) => place(a) - place(b));
}

/**
 * Returns the lines of a target in the compact table: one for each result, with all the clients that get it.
 * @param {Table} table
 * @param {Row} row
 * @param {{nodes: Set<string>, names: Map<string, string>, follow: Follow}} context
 * @returns {HTMLElement[]}
 */
function compactLines(table, row, { nodes, names, follow }) {
  const groups = groupsOf(table, row, nodes);
  const heading = el("th", { scope: "rowgroup", rowspan: Math.max(1, groups.length) }, unbroken(row.to));
  if (groups.length === 0) return [el("tr", {}, heading, el("td", { class: "result none" }, "-"), el("td"))];
  const target = row.to.replace(/^\S+ |:.*/g, "");
  return groups.map((group, i) => {
    const buttons = () => group.flatMap((sent) =>
      [packetButton(names.get(sent[0]) ?? "outside", row.to, sent, follow), " "]);
    const inside = group.filter(([client]) => names.has(client)).length;
    const all = inside === names.size && inside > 2;
    const folded = all || group.length > (group[0][1].verdict === "blocked" ? mostUnfolded / 4 : mostUnfolded);
    const summary = `${all ? "all " : ""}${inside} workloads${inside < group.length ? ", and outside" : ""}`;
    const ontoggle = (e) => fill(e.target, e.target.firstChild, e.target.open && buttons());
    const clients = folded ? el("details", { ontoggle }, el("summary", {}, summary)) : buttons();
    // A packet to another workload has more to show than one to the sender itself.
    const example = group.find(([client]) => !client.startsWith(target)) ?? group[0];
    return el("tr", {}, i === 0 && heading, resultCell(row, example, follow), el("td", { class: "clients" }, clients));
  });
}

/**
 * @param {Table} table
 * @param {string[]} headings
 * @param {(row: Row) => HTMLElement[]} linesOf
 * @returns {HTMLElement[]} the table, with what fails first, and each reason once: below the first row that cites it
 */
function tableElements(table, headings, linesOf) {
  const untold = new Map(table.reasons.map((text, i) => [i + 1, `(${i + 1}) ${text}`]));
  const body = (row) => {
    const cells = [...new Set([row.inside, ...Object.values(row.except ?? {}), row.outside])];
    const reasons = cells.flatMap((cell) => (cell.reasons ?? []).map((n) => {
      const text = untold.get(n);
      return untold.delete(n) && el("tr", { class: `reason ${cell.verdict}` },
        el("td", { colspan: headings.length }, text));
    }));
    return el("tbody", {}, linesOf(row), reasons);
  };
  const rows = table.rows.map((row) => [Math.min(2, gravityOf(table, row)), row]).sort(([a], [b]) => a - b);
  const bodies = rows.slice(0, mostRows).map(([, row]) => body(row));
  const notes = [
    rows.length > mostRows && `${rows.length - mostRows} more targets are not listed: towtank try --json has them.`,
    ...untold.values(),
  ];
  const head = el("thead", {}, el("tr", {}, headings.map((text) => el("th", { scope: "col" }, unbroken(text)))));
  return [el("table", {}, head, bodies), ...notes.filter(Boolean).map((text) => el("p", {}, text))];
}

/**
 * Shows a table, with a column for each client if there is room.
 * @param {Table} table
 * @param {Set<string>} nodes their addresses
 * @param {Follow} follow is called with a cell that was clicked
 */
export function showTable(table, nodes, follow) {
  const place = byId("cells");
  const names = workloadNames(table);
  place.classList.remove("compact");
  if (table.clients.length <= mostClients) {
    const outside = (row) => table.outside ? [[table.outside, row.outside]] : [];
    const line = (row) => [el("tr", {}, el("th", { scope: "row" }, unbroken(row.to)),
      [...cellsOf(table, row), ...outside(row)].map((sent) => resultCell(row, sent, follow)))];
    fill(place, tableElements(table, ["To \\ From", ...names.values(), ...(table.outside ? ["outside"] : [])], line));
    if (place.scrollWidth <= place.clientWidth) return;
  }
  place.classList.add("compact");
  const lines = (row) => compactLines(table, row, { nodes, names, follow });
  fill(place, tableElements(table, ["To", "Result", "From"], lines));
}
