// Opens a scenario: from a link, the gallery, pasted manifests, a report, or the cluster of towtank serve.
import { el, byId, fill, toast } from "./dom.js";
import { recorded } from "./tank.js";
import { toLink, fromLink } from "./link.js";
import { sortOf } from "./frames.js";
import { clearWay } from "./board.js";
import { learn } from "./hint.js";
import { offerPasting } from "./paste.js";
import { served, isLive, showLive } from "./live.js";
import { page, tank, editor, reach } from "./state.js";
import { run, show, stale, table, problems, verdict, forgetRuns } from "./running.js";
import { pause, ticks, goTo, answer, showShown } from "./stage.js";

export function load(x) {
  start(x);
  run();
}

function start({ name, source, seed = 1, table: found }) {
  pause();
  stale("");
  forgetRuns();
  Object.assign(page, { name, source, seed, at: Infinity, frames: [], packet: null, from: null, shown: null, run: null, table: null });
  page.pasted = found && { source, table: typeof found === "string" ? JSON.parse(found) : found };
  table(null);
  reach.open(found ? "map" : "cluster");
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
export function tell() {
  const [comment] = /^(#.*\n)*/.exec(page.source);
  const lines = comment.split("\n").map((line) => line.replace(/^#\s?/, ""));
  const title = /^.{1,60}[^.,:;]$/.test(lines[0]) && lines.shift();
  const text = lines.join("\n").split(/\n\s*\n/)[0].trim();
  fill(byId("story"), title && [el("b", {}, title), " "], text);
}

byId("share").onclick = async () => {
  const link = location.href.replace(/#.*/, "") + (await toLink(page));
  history.replaceState(null, "", link);
  const copied = await navigator.clipboard?.writeText(link).then(() => true, () => false);
  toast(copied ? "Copied. Whoever opens the link sees the same run." : "The link is in the address bar.");
};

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

// openAddress opens what the page's address or its server names, or else the first example.
export async function openAddress() {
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
  if (globalThis.towtankFollows) openAddress.following ??= followCluster();
  if (!linked && globalThis.towtankFollows) return;
  const first = linked ?? globalThis.towtankFile ?? (await examples)[0];
  if (!first.record) return load(first);
  // Its run is there before the simulator is, which then makes the same one.
  start(first);
  show(await recorded(first.record));
  run(() => {});
}
