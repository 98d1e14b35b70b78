// Shows one moment of a run: the timeline, the selected thing, and the way of a packet.
import { el, byId, fill, clock } from "./dom.js";
import { gapsOf, movesOf, thingsAt, sortOf } from "./frames.js";
import { stopsOf } from "./way.js";
import { drawBoard, showWay, clearWay, mark, reveal, onResize } from "./board.js";
import { showThing, showPacket, showNothing } from "./details.js";
import { page, tank, editor, reach, handlers } from "./state.js";
import { sentence, failure } from "./wording.js";

/* Time */

export function ticks() {
  byId("clock").max = Math.max(0, page.frames.length - 1);
  const last = Math.max(1, page.frames.length - 1);
  const moves = page.run ? movesOf(page.run, page.frames) : [];
  const steps = page.frames.map((f, i) => [sortOf(page.run, f), i]).filter(([sort]) => sort);
  fill(byId("ticks"), [...steps, ...moves.map((move) => ["move", move.frame])]
    .map(([sort, i]) => el("i", { class: sort, style: `left:${(100 * i) / last}%` })));
  const gaps = page.run ? gapsOf(page.run, page.frames) : [];
  byId("ticks").prepend(...gaps.map(({ between: [from, to] }) =>
    el("i", { class: "loss", style: `left:${(100 * from) / last}%;width:${(100 * (to - from)) / last}%` })));
  const entries = [
    ...gaps.map((gap) => [gap.from_ns, gapButton(gap)]),
    ...moves.map((move) => [move.time, moveButton(move)]),
  ];
  fill(byId("moves"), entries.sort(([a], [b]) => a - b).map(([, button]) => el("li", {}, button)));
}

// gapButton describes one outage of a stream. It goes to the start of the outage, and shows the path of a lost packet
// if the record has one.
function gapButton({ step, from_ns, to_ns, open, why, between, packet }) {
  const onclick = () => {
    pause();
    goTo(between[0]);
    if (packet) follow(packet);
  };
  const name = step.text.split(" ")[1];
  const length = `${clock(to_ns - from_ns)}${open ? ", and did not recover" : ""}`;
  return el("button", { onclick, class: "loss", title: `line ${step.line}: ${step.text}` },
    `${clock(from_ns)} · `, el("b", {}, `stream ${name} lost packets for ${length}`), `: ${sentence(why)}`);
}

// moveButton describes the move of an address, and goes to the moment at which it ended.
function moveButton({ ip, from, to, time, took, cause, frame }) {
  const onclick = () => { pause(); goTo(frame); };
  return el("button", { onclick, title: `line ${cause.line}: ${cause.text}` },
    `${clock(time)} · `, el("b", {}, `${ip} moved from ${from} to ${to}`),
    `, ${clock(took)} after line ${cause.line} (${cause.text.replace(/^(\[\S+\] )*(\S+).*/, "$2")})`);
}

export function goTo(at, quietly) {
  const frame = page.frames[at];
  page.at = at;
  byId("clock").value = at;
  if (!frame) {
    page.things = new Map();
    drawBoard(page.things, pick, page.empty);
    byId("now").textContent = "";
    byId("happened").hidden = true;
    editor.at(0);
    return showShown();
  }
  const step = page.run.steps[frame.step];
  page.things = thingsAt(page.run, frame.upTo);
  drawBoard(page.things, pick, page.empty);
  const when = `${clock(frame.time)} · line ${step.line}: ${step.text}`;
  byId("now").textContent = when;
  byId("clock").setAttribute("aria-valuetext", when);
  editor.at(step.line);
  events(frame, page.frames[at - 1]);
  if (quietly) return;
  const packet = frame.last && (frame.packets.find((p) => p.verdict === step.got.verdict && (p.source ?? "") === (step.got.source ?? "")) ?? frame.packets[0]);
  const broken = page.run.invariants.find((i) => i.after === step.line);
  if (packet) follow(packet);
  else if (frame.last && step.result === "fail") answer({ verdict: "drop" }, failure(step));
  else if (frame.last && broken) answer({ verdict: "drop" }, `After line ${step.line} this invariant fails${broken.node ? ` on ${broken.node}` : ""}: ${broken.title}.`);
  else answer(null);
  if (packet) return;
  page.packet = null;
  clearWay();
  showShown();
}

export function goToLine(line) {
  const at = page.frames.findLastIndex((f) => page.run.steps[f.step].line === line && f.last);
  if (at >= 0) goTo(at);
}

let eventsOf = { run: null, steps: new Map() };

function events(frame, before) {
  if (eventsOf.run !== page.run) eventsOf = { run: page.run, steps: Map.groupBy(page.run.events, (e) => e.step) };
  const since = before?.step === frame.step ? before.time : -1;
  const here = (eventsOf.steps.get(frame.step) ?? []).filter((e) => e.t_ns <= frame.time && e.t_ns > since);
  const place = byId("happened");
  place.hidden = here.length === 0;
  place.firstElementChild.textContent = `What happened here: ${here.length}`;
  const list = () => fill(byId("events"), place.open && here.slice(0, 200).map((e) => el("li", {}, el("time", {}, clock(e.t_ns)), ` ${say(e)}`)));
  place.ontoggle = list;
  list();
}

const verbs = { Added: "was created", Modified: "changed", Deleted: "was deleted" };

function say(e) {
  if (e.kind === "api") {
    const [verb, name] = e.text.split(" ");
    return `${e.who} ${name} ${verbs[verb] ?? verb}`;
  }
  if (e.kind === "effect") return `${e.who} wrote ${e.text}`;
  return `${e.who}: ${e.kind} ${e.text}`;
}

let playing = 0;
export function play(from) {
  const mine = ++playing;
  let at = from ?? (page.at >= page.frames.length - 1 ? 0 : page.at);
  const button = byId("play");
  button.textContent = "⏸";
  button.setAttribute("aria-label", "Pause");
  const next = () => {
    if (mine !== playing) return;
    goTo(at);
    if (at >= page.frames.length - 1) return pause();
    const wait = page.frames[at].packets?.length > 0 ? 2800 : Math.max(250, Math.min(900, 9000 / page.frames.length));
    at++;
    setTimeout(next, wait);
  };
  next();
}
export function pause() {
  playing++;
  byId("play").textContent = "▶";
  byId("play").setAttribute("aria-label", "Play");
}
byId("play").onclick = () => (byId("play").textContent === "⏸" ? pause() : play());
byId("clock").oninput = (e) => { pause(); goTo(Number(e.target.value)); };

/* Packets */

// targetOf says how a scenario names where a packet goes.
function targetOf(t, from) {
  if (t.kind === "service") {
    const [first] = t.ports ?? [];
    const port = (t.ports ?? []).length > 1 ? ":" + first.replace(/[:/].*/, "") + (/UDP$/.test(first) ? "/udp" : "") : "";
    const node = [...page.things.values()].find((x) => x.kind === "node" && !x.wrong);
    if (from?.kind === "host" && /:/.test(first ?? "") && node) return `nodeport/${node.name}/${t.name}${port}`;
    if (from?.kind === "host" && t.object?.status?.loadBalancer?.ingress) return `lb/${t.name}${port}`;
    return `svc/${t.name}${port}`;
  }
  if (t.kind === "pod") {
    const port = t.object?.spec?.containers?.flatMap((c) => c.ports ?? [])[0];
    return t.name + (port ? `:${port.containerPort}${port.protocol === "UDP" ? "/udp" : ""}` : "");
  }
  if (t.kind === "egress") return t.ips?.[0] ?? "";
  return t.kind === "node" ? `node/${t.name}` : t.name;
}

const senderOf = (t) => (t.kind === "node" ? `node/${t.name}` : t.name);

// pick is a click on the whiteboard: first who sends, then where to.
function pick(t) {
  pause();
  if (reach.view !== "cluster") reach.open("cluster");
  const sends = t.kind === "pod" || t.kind === "host";
  if (page.from && page.from.id !== t.id && t.kind !== "node" && t.kind !== "router" && !tank.runs) {
    const from = page.from;
    page.from = null;
    byId("to").value = targetOf(t, from);
    return send();
  }
  page.from = sends && page.from?.id !== t.id ? t : null;
  page.shown = t.id;
  page.packet = null;
  clearWay();
  answer(null);
  if (page.from) {
    byId("from").value = senderOf(t);
    byId("to").value = "";
  }
  showShown();
  reveal(t.id);
}

export function showShown() {
  if (reach.view !== "cluster") return reach.showSide();
  const t = page.things.get(page.shown);
  mark(t ? t.id : [], "chosen");
  if (!t) {
    page.from = null;
    showNothing(tank.runs ? ["Each mark on the timeline is a step. Red ones failed."] : [
      "A whole Kubernetes cluster, simulated in this page: its API, the network agent of each node, Open vSwitch and Linux.",
      "Click a Pod, then a Service, and follow the packet. Click a node to kill it, cut its link, or stop its agent. Drag the time below the cluster back and forth.",
      "All of it is text: what you do becomes lines of the scenario. Change them, and it runs again.",
    ]);
    return;
  }
  showThing(t, page.things, { pick, act: tank.runs ? null : handlers.act, dump: tank.runs ? null : dump, close: putAway, sending: page.from?.id === t.id && !tank.runs });
}

export function answer(packet, text) {
  const place = byId("answer");
  place.className = packet?.verdict ?? "";
  place.toggleAttribute("data-repeated", Boolean(packet && page.packet)); // by the column at the side
  place.textContent = text ?? (packet ? `${packet.from} → ${packet.to}: ${packet.reason}${disguise(packet)}` : "");
}

// disguise says with which address a packet came, if it is not its sender's.
function disguise({ verdict, from, source }) {
  const sender = page.things.get(`pod/${from}`) ?? page.things.get(`host/${from}`);
  if (verdict !== "ok" || !source || !sender?.ips || sender.ips.includes(source)) return "";
  const owner = [...page.things.values()].find((t) => t.ips?.includes(source));
  return ` It saw the address ${source}${owner ? `, that of ${owner.kind === "egress" ? "Egress " : ""}${owner.name}` : ""}.`;
}

const steps = () => {
  const frame = page.frames[page.at];
  return !frame || page.at >= page.frames.length - 1 ? 0 : page.run.steps.slice(0, frame.step + 1).filter((s) => s.result !== "skip").length;
};

const request = (more) => ({ file: page.name, source: page.source, seed: page.seed, step: steps(), ...more });

async function send() {
  const [from, to] = [byId("from").value.trim(), byId("to").value.trim()];
  if (!from || !to) return answer(null, `Say ${from ? "where it goes" : "who sends it"}: click on the cluster, or type a name.`);
  const slow = setTimeout(() => answer(null, "On its way: the simulator is busy …"), 300);
  const reply = await tank.ask(request({ do: "try", from, to })).catch((e) => ({ errors: [{ text: e.message }] }));
  clearTimeout(slow);
  page.from = null;
  if (reply.packet) follow({ ...reply.packet, to }); // with its options, such as next=n2
  if (reply.packet) return;
  dropPacket();
  answer({ verdict: "drop", from, to, reason: reply.errors.map((e) => e.text).join("; ") });
}
byId("send").onsubmit = (e) => { e.preventDefault(); pause(); send(); };

export function follow(packet) {
  packet.reason = sentence(packet.reason.replace(/\.$/, ""));
  page.packet = packet;
  page.shown = null;
  mark([], "chosen");
  const stops = stopsOf(packet, page.things);
  const services = [...new Set(packet.way.map((l) => /^Service ([^ :]+)/.exec(l.owner ?? "")?.[1]).filter(Boolean))].map((n) => `service/${n}`);
  byId("from").value = packet.from;
  byId("to").value = packet.to;
  const step = page.run?.steps[packet.step];
  if (step?.result === "fail") answer({ verdict: "drop" }, failure(step));
  // The probes of a table expect whatever was found, even a lost connection.
  else if (step?.result === "pass" && packet.verdict !== "ok" && !page.run.table) answer({ ...packet, verdict: "ok", reason: `${packet.reason} As expected.` });
  else answer(packet);
  if (reach.view === "cluster") showWay(stops, packet, services);
  showPacket(packet, stops, page.things, {
    pick, draw: reach.view === "cluster" ? null : () => reach.open("cluster"), keep: packet.step < 0 && !tank.runs ? () => handlers.act(`probe ${packet.from} -> ${packet.to} expect ${packet.verdict}`) : null,
  });
  // Who types stays where they are.
  if (!document.activeElement?.matches("#source, #seed")) reveal((stops.find((s) => s.bad) ?? stops.findLast((s) => !s.back))?.id, stops[0]?.id);
}

async function dump(node, into) {
  const reply = await tank.ask(request({ do: "dump", node }));
  into.textContent = reply.text ?? reply.errors[0].text;
}

function names() {
  const all = [...page.things.values()].filter((t) => t.kind !== "network" && t.kind !== "router").slice(0, 300);
  const options = (list) => list.map((value) => el("option", { value }));
  byId("senders").replaceChildren(...options(all.filter((t) => ["pod", "host", "node"].includes(t.kind)).map(senderOf)));
  byId("receivers").replaceChildren(...options(all.filter((t) => t.kind !== "egress").map((t) => targetOf(t))));
}
byId("from").onfocus = byId("to").onfocus = names;

export function followCell(from, { probe, text }) {
  pause();
  if (tank.runs) {
    // Of a large table a report has one packet for all cells of a row that say the same.
    const fits = (f, sender) => f.last && page.run.steps[f.step].text.includes(`${sender} -> ${probe.to} expect `) &&
      f.packets.some((p) => p.verdict === probe.verdict || (sender && !probe.verdict));
    const at = [`probe ${from}`, ""].map((sender) => page.frames.findIndex((f) => fits(f, sender))).find((i) => i >= 0);
    if (at === undefined) dropPacket();
    else goTo(at);
    if (at !== undefined && fits(page.frames[at], `probe ${from}`)) return;
    const instead = at === undefined ? "" : " The one shown is from another client, and has the same result.";
    return answer(null, `${from} → ${probe.to}: ${text}. This report has no such packet.${instead}`);
  }
  goTo(page.frames.length - 1, true);
  byId("from").value = from;
  byId("to").value = probe.to;
  send();
}

byId("widen").onclick = () => byId("widen").setAttribute("aria-pressed", String(document.body.classList.toggle("wide")));

onResize(() => {
  if (!page.run || reach.view !== "cluster") return;
  drawBoard(page.things, pick, page.empty);
  if (page.packet) follow(page.packet);
  else mark(page.things.has(page.shown) ? page.shown : [], "chosen");
});

function putAway() {
  reach.clear();
  dropPacket();
}

export function dropPacket() {
  page.shown = page.from = page.packet = null;
  clearWay();
  answer(null);
  showShown();
}

addEventListener("keydown", (e) => {
  if (e.key === "Escape" && !document.querySelector("dialog[open]") && !e.target.matches("input, textarea")) putAway();
});
