// What the page knows, and what follows when somebody clicks, types, or moves time.
import { el, byId, fill, clock } from "./dom.js";
import { openTank, recorded } from "./tank.js";
import { toLink, fromLink } from "./link.js";
import { framesOf, lossesOf, movesOf, thingsAt, sortOf } from "./frames.js";
import { stopsOf } from "./way.js";
import { drawBoard, showWay, clearWay, mark, reveal, onResize } from "./board.js";
import { Editor } from "./editor.js";
import { learn } from "./hint.js";
import { showThing, showPacket, showNothing } from "./details.js";
import { shortfall } from "./table.js";
import { Reach } from "./reach.js";
import { offerPasting } from "./paste.js";

const tank = openTank();
const page = { name: "", source: "", seed: 1, run: null, frames: [], at: 0, things: new Map(), from: null, packet: null, shown: null };
// What a test, or somebody at the console, may ask.
globalThis.towtankPage = page;

const editor = new Editor((source) => { page.source = source; tell(); run(); }, (line) => goToLine(line));

/* Running */

let busy = false;
let again = false;
let opened = 0; // how many scenarios were; an answer about an earlier one comes too late

// run has the scenario run. While one run is under way only the newest text waits.
async function run(then) {
  if (tank.runs) return;
  showLive();
  if (then) run.then = then;
  if (busy) {
    again = true;
    tank.hurry();
    return;
  }
  busy = true;
  let hash;
  do {
    again = false;
    hash = location.hash;
    const asked = { file: page.name, source: page.source, seed: page.seed };
    const after = run.then;
    run.then = null;
    const mine = opened;
    const began = performance.now();
    const slow = setTimeout(() => verdict("running …"), 300);
    try {
      const answer = await tank.ask({ do: "run", ...asked });
      if (mine !== opened) continue;
      page.took = performance.now() - began;
      if (answer.run) show(answer.run, after);
      if (answer.run) judge(asked);
      else notRun(answer.errors ?? []);
    } catch (e) {
      if (again) continue;
      notRun([{ line: 0, text: `The simulator failed: ${e.message}` }]);
    } finally {
      clearTimeout(slow);
    }
  } while (again);
  busy = false;
  // Without a link in its address, a live page is still live after a reload.
  const address = isLive() ? location.pathname + location.search : await toLink(page);
  // A link that was entered meanwhile must stay until it has been opened.
  if (location.hash === hash) history.replaceState(null, "", address);
}

// notRun says why the text did not run, and that what is still shown is not of it.
function notRun(errors) {
  judging++;
  pause();
  verdict("");
  problems(errors);
  if (!page.table) table(null, [noTable]);
  stale(page.run ? `Out of date: this is the last text that ran. ${errors[0]?.line ? `Line ${errors[0].line} has a mistake.` : "The present one does not."}` : "");
}

function stale(why) {
  byId("stale").textContent = why;
  document.body.classList.toggle("stale", why !== "");
  for (const id of ["board", "send", "time", "happened", "details", "reach", "answer"]) byId(id).inert = why !== "";
}

// judge runs the scenario with its end, as towtank run does, and says what holds.
let judging = 0;
async function judge(asked) {
  const mine = ++judging;
  verdict("checking …");
  const pasted = page.pasted?.source === asked.source;
  const mistaken = page.run.errors.length > 0;
  if (mistaken) table(null, [noTable]);
  else if (!pasted || page.table !== page.pasted.table) table(pasted ? page.pasted.table : null);
  await new Promise((resolve) => setTimeout(resolve, 1000));
  if (mine !== judging) return;
  if (!pasted && !mistaken && (page.pasted || reach.view !== "cluster")) {
    const reply = await tank.end({ ...asked, do: "reach" }).catch((e) => ({ errors: [{ text: e.message }] }));
    if (mine !== judging) return;
    table(reply.table, reply.errors);
  }
  const { run: ended } = await tank.end(asked).catch(() => ({}));
  if (mine !== judging) return;
  if (!ended) return verdict("");
  page.hash = ended.logHash;
  if (page.run) page.run.invariants = ended.invariants;
  annotate();
  verdict(ended);
}

function verdict(run) {
  const place = byId("verdict");
  place.classList.toggle("bad", run.result === "fail" || (typeof run !== "string" && page.table?.ok === false));
  if (typeof run === "string") { place.textContent = run; return; }
  const failed = run.steps.filter((s) => s.result === "fail").length + run.invariants.length;
  const short = page.table ? shortfall(page.table) : "";
  // The steps of a report with a table are its cells.
  const failures = run.result === "fail" && !(run.table && short) && `${failed || "something"} failed`;
  const notes = run.notes?.length && `${run.notes.length} ${run.notes.length === 1 ? "note" : "notes"}`;
  place.textContent = [failures, short, notes].filter(Boolean).join(", ") || "everything holds";
  place.title = `seed ${run.seed}, hash ${run.logHash}: the same wherever it runs`;
}

function show(run, then) {
  const atEnd = page.at >= page.frames.length - 1;
  stale("");
  page.run = run;
  page.frames = framesOf(run);
  ticks();
  annotate();
  if (then) return then();
  page.packet = null;
  goTo(atEnd ? page.frames.length - 1 : Math.min(page.at, page.frames.length - 1));
}

/* Who reaches whom */

const noTable = { text: "The scenario has a mistake. Choose Cluster to see it." };

const reach = new Reach({
  follow: followCell,
  sends: !tank.runs,
  dropPacket,
  viewChanged: () => page.packet ? follow(page.packet) : showShown(),
  wantTable: () => run(() => {}),
  nodeAddresses: () => new Set((page.run?.moments ?? []).flatMap((m) => m.set ?? []).filter((t) => t.kind === "node")
    .flatMap((node) => node.ips ?? [])),
});

function table(found, errors) {
  page.table = found;
  reach.show(found, { errors, edited: page.pasted && page.pasted.table !== found });
}

function followCell(from, { probe, text }) {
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

/* Problems */

function annotate() {
  const run = page.run;
  const lines = new Map();
  for (const s of run.steps) if (lines.get(s.line) !== "fail") lines.set(s.line, s.result);
  page.lines = lines;
  const list = [
    ...run.errors.map((e) => ({ ...e, error: true })),
    ...run.steps.filter((s) => s.result === "fail" && !run.errors.some((e) => (e.at ?? e.line) === s.line)).map((s) => ({ line: s.line, text: reasonOf(s), more: s.text, step: s.index })),
    ...run.invariants.map((i) => ({ line: i.after, text: `${i.title}${i.node ? ` (${i.node})` : ""}`, more: i.detail })),
    ...(run.notes ?? []).map((n) => ({ line: n.line, text: `Note: ${n.text}.`, more: n.step })),
  ];
  problems(list, lines);
}

// sentence makes one of a reason. Names of Pods and nodes stay as they are, and a flow is shown on the packet's way.
const sentence = (s) => s.replace(/ \((table|end|group)\b[^]*\)$/, "").replace(/^(no|the|want|connection) /, (w) => w[0].toUpperCase() + w.slice(1)).replace(/[^.?!]$/, "$&.");

// reasonOf says why a step failed: what was wanted, unless one packet was lost, and why it went as it did.
function reasonOf(step) {
  const detail = (step.detail ?? "").split("\n")[0];
  return [(!step.why || step.got.verdict === "ok" || !step.got.verdict) && detail, step.why].filter(Boolean).map(sentence).join(" ");
}

function problems(list, lines = new Map()) {
  editor.annotate({ errors: list, lines });
  const most = 30;
  byId("problems").replaceChildren(...list.slice(0, most).map((p) => el("li", {}, el("button", {
    onclick: () => { editor.open(p.file, p.line); if (!p.file && !p.error && page.run) goToLine(p.line); },
    title: p.text,
  }, el("span", {}, `${p.file ? p.file + " " : ""}${p.line ? `line ${p.line}: ` : ""}${p.text}`), p.more && el("small", {}, p.more)))),
  ...(list.length > most ? [el("li", {}, `and ${list.length - most} more`)] : []));
  if (!page.run && list.length > 0) fill(byId("board"), el("p", { class: "empty" }, el("b", {}, "It does not run yet"), "The scenario has a mistake: see below its text."));
}

const failure = (step) => `Line ${step.line} failed: ${reasonOf(step)}`;

/* Time */

function ticks() {
  byId("clock").max = Math.max(0, page.frames.length - 1);
  const last = Math.max(1, page.frames.length - 1);
  const moves = page.run ? movesOf(page.run, page.frames) : [];
  const steps = page.frames.map((f, i) => [sortOf(page.run, f), i]).filter(([sort]) => sort);
  fill(byId("ticks"), [...steps, ...moves.map((move) => ["move", move.frame])]
    .map(([sort, i]) => el("i", { class: sort, style: `left:${(100 * i) / last}%` })));
  const losses = page.run ? lossesOf(page.run, page.frames) : [];
  byId("ticks").prepend(...losses.map(({ between: [from, to] }) =>
    el("i", { class: "loss", style: `left:${(100 * from) / last}%;width:${(100 * (to - from)) / last}%` })));
  fill(byId("moves"), [...losses.map(lossButton), ...moves.map(moveButton)].map((button) => el("li", {}, button)));
}

// lossButton says when a stream lost packets. It goes to the first loss, and shows the path if the stream failed.
function lossButton({ step, between, packet }) {
  const onclick = () => {
    pause();
    goTo(between[0]);
    if (packet) follow(packet);
  };
  const name = step.text.split(" ")[1];
  return el("button", { onclick, class: "loss", title: `line ${step.line}: ${step.text}` },
    `${step.lost_ns.map(clock).join(" to ")} · `,
    el("b", {}, `stream ${name} lost ${step.got.lost} of ${step.got.sent}`), packet ? `: ${packet.reason}` : "");
}

// moveButton describes the move of an address, and goes to the moment at which it ended.
function moveButton({ ip, from, to, time, took, cause, frame }) {
  const onclick = () => { pause(); goTo(frame); };
  return el("button", { onclick, title: `line ${cause.line}: ${cause.text}` },
    `${clock(time)} · `, el("b", {}, `${ip} moved from ${from} to ${to}`),
    `, ${clock(took)} after line ${cause.line} (${cause.text.replace(/^(\[\S+\] )*(\S+).*/, "$2")})`);
}

function goTo(at, quietly) {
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

function goToLine(line) {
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
function play(from) {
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
function pause() {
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
  if (page.from && page.from.id !== t.id && t.kind !== "node" && !tank.runs) {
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

function showShown() {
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
  showThing(t, page.things, { pick, act: tank.runs ? null : act, dump: tank.runs ? null : dump, close: putAway, sending: page.from?.id === t.id && !tank.runs });
}

function answer(packet, text) {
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

function follow(packet) {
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
    pick, draw: reach.view === "cluster" ? null : () => reach.open("cluster"), keep: packet.step < 0 && !tank.runs ? () => act(`probe ${packet.from} -> ${packet.to} expect ${packet.verdict}`) : null,
  });
  // Who types stays where they are.
  if (!document.activeElement?.matches("#source, #seed")) reveal((stops.find((s) => s.bad) ?? stops.findLast((s) => !s.back))?.id, stops[0]?.id);
}

async function dump(node, into) {
  const reply = await tank.ask(request({ do: "dump", node }));
  into.textContent = reply.text ?? reply.errors[0].text;
}

function names() {
  const all = [...page.things.values()].filter((t) => t.kind !== "network").slice(0, 300);
  const options = (list) => list.map((value) => el("option", { value }));
  byId("senders").replaceChildren(...options(all.filter((t) => ["pod", "host", "node"].includes(t.kind)).map(senderOf)));
  byId("receivers").replaceChildren(...options(all.filter((t) => t.kind !== "egress").map((t) => targetOf(t))));
}
byId("from").onfocus = byId("to").onfocus = names;

byId("seed").onchange = (e) => {
  page.seed = Math.max(0, Math.floor(Number(e.target.value)) || 0);
  run();
};

/* What one does becomes lines of the scenario */

const earlier = []; // the scenario before each deed

byId("undo").onclick = () => {
  page.source = earlier.pop();
  byId("undo").hidden = earlier.length === 0;
  editor.set(page.source);
  run();
};

function act(...lines) {
  if (isLive() && !lines[0].startsWith("probe ")) return actLive(lines);
  pause();
  reach.open("cluster");
  earlier.push(page.source);
  byId("undo").hidden = false;
  const [first, ...files] = page.source.split(/^(?=-- .+ --[ \t]*$)/m);
  const commands = first.replace(/\n*$/, "\n");
  const line = commands.split("\n").length;
  page.source = commands + lines.join("\n") + "\n" + files.join("");
  const shown = page.shown;
  editor.set(page.source);
  run(() => {
    page.packet = null;
    page.from = null;
    page.shown = shown;
    clearWay();
    answer(null);
    // The picture begins with the deed, and shows what follows from it.
    const begin = page.frames.findIndex((f) => page.run.steps[f.step].line >= line);
    if (begin >= 0 && begin < page.frames.length - 1) play(begin);
    else goTo(page.frames.length - 1);
  });
}

/* What to run */

function load(x) {
  start(x);
  run();
}

function start({ name, source, seed = 1, table: found }) {
  pause();
  stale("");
  judging++;
  opened++;
  run.then = null;
  Object.assign(page, { name, source, seed, at: Infinity, frames: [], packet: null, from: null, shown: null, run: null, table: null });
  page.pasted = found && { source, table: typeof found === "string" ? JSON.parse(found) : found };
  table(null);
  reach.open(found ? "map" : "cluster");
  earlier.length = 0;
  byId("undo").hidden = true;
  byId("seed").value = seed;
  byId("scenario-name").textContent = name.replace(/\.scenario$/, "");
  byId("from").value = byId("to").value = "";
  clearWay();
  answer(null);
  editor.set(source);
  showLive();
  tell();
  problems([]);
  verdict("");
  ticks();
  goTo(0);
  fill(byId("board"), el("p", { class: "empty" }, el("b", {}, "Running the scenario …")));
}

// tell says what a scenario shows: the comment at its top, of which a short first line is the title.
function tell() {
  const [comment] = /^(#.*\n)*/.exec(page.source);
  const lines = comment.split("\n").map((line) => line.replace(/^#\s?/, ""));
  const title = /^.{1,60}[^.,:;]$/.test(lines[0]) && lines.shift();
  const text = lines.join("\n").split(/\n\s*\n/)[0].trim();
  fill(byId("story"), title && [el("b", {}, title), " "], text);
}

page.load = load;

byId("share").onclick = async () => {
  const link = location.href.replace(/#.*/, "") + (await toLink(page));
  history.replaceState(null, "", link);
  const copied = await navigator.clipboard?.writeText(link).then(() => true, () => false);
  toast(copied ? "Copied. Whoever opens the link sees the same run." : "The link is in the address bar.");
};

function toast(text) {
  byId("toast").textContent = text;
  setTimeout(() => { byId("toast").textContent = ""; }, 3500);
}

offerPasting((asked) => tank.ask(asked), load);

// replay shows a recorded run of an agent with a bug. Typing, or a deed, runs the scenario with ours.
async function replay(x) {
  const run = await recorded(x.record);
  start({ ...x, source: run.source });
  show(run, () => goTo(Math.max(0, page.frames.findIndex((f) => f.last && run.steps[f.step].result === "fail"))));
  verdict(run);
  history.replaceState(null, "", `#bug=${x.bug}`);
  toast("This is a recording of an agent with the bug. What you do runs with the one that is mended.");
}

// loadExample runs an example of the gallery. The scenario of a recorded bug is stored only in its record.
async function loadExample(x) {
  const source = x.source || (await recorded(x.record)).source;
  load({ ...x, source });
}

async function gallery() {
  const groups = await (await fetch("examples.json")).json();
  const show = (x, withBug) => () => { byId("gallery").close(); withBug ? replay(x) : loadExample(x); };
  fill(byId("examples"), groups.flatMap((g) => [g.title && el("h3", {}, g.title), ...g.examples.map((x) => (x.bug
    ? el("div", { class: "card" }, el("b", {}, x.title), el("span", {}, x.text), el("p", {}, x.record && el("button", { onclick: show(x, true) }, "With the bug"), el("button", { onclick: show(x) }, "Mended")))
    : el("button", { class: "card", onclick: show(x) }, el("b", {}, x.title), el("span", {}, x.text))))]));
  return groups.flatMap((g) => g.examples);
}
byId("open-gallery").onclick = () => byId("gallery").showModal();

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

function dropPacket() {
  page.shown = page.from = page.packet = null;
  clearWay();
  answer(null);
  showShown();
}

addEventListener("keydown", (e) => {
  if (e.key === "Escape" && !document.querySelector("dialog[open]") && !e.target.matches("input, textarea")) putAway();
});

// openReport shows runs that are over, the one that failed first.
function openReport(runs) {
  document.body.classList.add("report");
  editor.readOnly();
  const failed = runs.filter((r) => r.result === "fail").length;
  if (runs.length === 1 && runs[0].table) fill(byId("what"), el("b", {}, runs[0].file), failed > 0 ? " failed." : " passed.");
  else fill(byId("what"), el("b", {}, failed > 0 ? `${failed} of ${runs.length} ${runs.length === 1 ? "scenario" : "scenarios"} failed.` : "Everything passed."),
    " Red marks on the timeline are steps that failed: click one, or a Pod, to see why.");
  const list = byId("runs-list");
  const open = (r, button) => {
    for (const b of list.children) b.setAttribute("aria-pressed", String(b === button));
    Object.assign(page, { name: r.file, source: r.source ?? "", seed: r.seed, hash: r.logHash, frames: [], at: Infinity, packet: null, from: null, shown: null });
    byId("scenario-name").textContent = r.file;
    clearWay();
    answer(null);
    editor.set(page.source);
    tell();
    for (const key of ["steps", "moments", "events", "packets", "invariants", "errors"]) r[key] ??= [];
    page.empty = r.moments.length === 0 && (r.result === "fail" ? "It did not run." : "It passed. Only failed runs are drawn here.");
    show(r, () => {
      byId("views").hidden = !r.table;
      table(r.table);
      reach.open(r.table ? "map" : "cluster");
      const bad = page.frames.findIndex((f) => sortOf(r, f) === "fail");
      goTo(bad < 0 ? page.frames.length - 1 : bad, Boolean(r.table));
    });
    verdict(r);
  };
  const buttons = runs.map((r) => el("button", { class: r.result, onclick: (e) => open(r, e.target) }, `${{ fail: "✗", pass: "✓" }[r.result] ?? "–"} ${r.file}`));
  if (runs.length > 1) { list.hidden = false; fill(list, buttons); }
  open(runs[0], buttons[0]);
}

/* The cluster of towtank serve */

// served has the last version of the cluster that was shown, and why the server does not answer.
const served = { source: null, faults: [], failure: "" };
const isLive = () => served.source !== null && page.source === served.source;

function showLive() {
  if (!globalThis.towtankFollows) return;
  const [text, back] = byId("live").children;
  const faults = served.faults.length > 0 ? ` Faults: ${served.faults.join("; ")}. Map and Table do not include them.` : "";
  byId("live").hidden = false;
  byId("live").classList.toggle("off", !isLive() || served.failure !== "");
  back.hidden = isLive() || served.source === null;
  back.onclick = () => { load(served); showLive(); };
  if (served.failure) text.textContent = `Not live: towtank serve does not answer (${served.failure}).`;
  else if (isLive()) text.textContent = `Live: the page follows the cluster, and its buttons act on the cluster.${faults}`;
  else text.textContent = served.source === null ? "Connecting to the cluster …" : "Not live: this is a copy, and nothing here changes the cluster.";
}

// actLive has the cluster do steps. Time passes there by itself.
async function actLive(lines) {
  const body = lines.filter((line) => !/^(settle|advance)\b/.test(line)).join("\n");
  const answer = await fetch(`fault${location.search}`, { method: "POST", body }).catch((e) => new Response(e.message, { status: 503 }));
  toast(answer.ok ? `Done in the cluster: ${body}` : await answer.text());
}

// followCluster shows the cluster whenever it changes, but not over what the user has edited or chosen.
async function followCluster() {
  const key = new URLSearchParams(location.search).get("key");
  for (let tag = ""; ; await new Promise((again) => setTimeout(again, 1000))) {
    showLive();
    try {
      const answer = await fetch(`cluster.json?after=${tag}&key=${key}`);
      if (!answer.ok) throw new Error(await answer.text());
      const cluster = await answer.json();
      const follows = isLive() || page.source === "";
      const [view, shown, first] = [reach.view, page.shown, served.source === null];
      tag = cluster.tag;
      Object.assign(served, { faults: [], failure: "" }, cluster);
      if (follows && cluster.source !== page.source) {
        load(cluster);
        if (!first) reach.open(view);
        page.shown = shown;
      }
    } catch (e) {
      [tag, served.failure] = ["", e.message];
    }
    showLive();
  }
}

async function open() {
  if (tank.runs) return openReport(tank.runs);
  fetch("commands.json").then((file) => file.json()).then(learn);
  const examples = gallery();
  let refusal = "The link is damaged";
  const linked = await fromLink(location.hash).catch((e) => {
    if (e instanceof RangeError) refusal = e.message;
    return null;
  });
  const bug = location.hash.startsWith("#bug=") && (await examples).find((x) => x.bug && `#bug=${x.bug}` === location.hash);
  showShown();
  if (bug) return bug.record ? replay(bug) : load(bug);
  if (location.hash && !linked) toast(`${refusal}: this is an example instead.`);
  if (globalThis.towtankFollows) open.following ??= followCluster();
  if (!linked && globalThis.towtankFollows) return;
  const first = linked ?? globalThis.towtankFile ?? (await examples)[0];
  if (!first.record) return load(first);
  // Its run is there before the simulator is, which then makes the same one.
  start(first);
  show(await recorded(first.record));
  run(() => {});
}
addEventListener("hashchange", open);
open();
