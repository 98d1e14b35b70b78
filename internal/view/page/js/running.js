// Runs the scenario after each change, and shows its verdict and its problems.
import { el, byId, fill } from "./dom.js";
import { toLink } from "./link.js";
import { framesOf } from "./frames.js";
import { clearWay } from "./board.js";
import { shortfall } from "./table.js";
import { page, tank, editor, reach } from "./state.js";
import { pause, ticks, goTo, goToLine, play, answer } from "./stage.js";
import { showLive, isLive, actLive } from "./live.js";
import { reasonOf } from "./wording.js";

let busy = false;
let again = false;
let opened = 0; // how many scenarios were; an answer about an earlier one comes too late

// run has the scenario run. While one run is under way only the newest text waits.
export async function run(then) {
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

// forgetRuns discards what is under way or can be undone, because another scenario is opened.
export function forgetRuns() {
  judging++;
  opened++;
  run.then = null;
  earlier.length = 0;
  byId("undo").hidden = true;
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

export function stale(why) {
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

export function verdict(run) {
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

export function show(run, then) {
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

const noTable = { text: "The scenario has a mistake. Choose Cluster to see it." };

export function table(found, errors) {
  page.table = found;
  reach.show(found, { errors, edited: page.pasted && page.pasted.table !== found });
}

byId("seed").onchange = (e) => {
  page.seed = Math.max(0, Math.floor(Number(e.target.value)) || 0);
  run();
};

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

export function problems(list, lines = new Map()) {
  editor.annotate({ errors: list, lines });
  const most = 30;
  byId("problems").replaceChildren(...list.slice(0, most).map((p) => el("li", {}, el("button", {
    onclick: () => { editor.open(p.file, p.line); if (!p.file && !p.error && page.run) goToLine(p.line); },
    title: p.text,
  }, el("span", {}, `${p.file ? p.file + " " : ""}${p.line ? `line ${p.line}: ` : ""}${p.text}`), p.more && el("small", {}, p.more)))),
  ...(list.length > most ? [el("li", {}, `and ${list.length - most} more`)] : []));
  if (!page.run && list.length > 0) fill(byId("board"), el("p", { class: "empty" }, el("b", {}, "It does not run yet"), "The scenario has a mistake: see below its text."));
}

/* What one does becomes lines of the scenario */

const earlier = []; // the scenario before each deed

byId("undo").onclick = () => {
  page.source = earlier.pop();
  byId("undo").hidden = earlier.length === 0;
  editor.set(page.source);
  run();
};

export function act(...lines) {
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
