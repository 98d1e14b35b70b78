// The text of a scenario and its manifests: a txtar archive, one tab for each file.
import { el, byId } from "./dom.js";
import { showHint, completion } from "./hint.js";

const head = /^-- (.+) --[ \t]*$/;

// split returns [{name, text}], the scenario first with the name "".
export function split(source) {
  const files = [{ name: "", lines: [] }];
  for (const line of source.split("\n")) {
    const found = head.exec(line);
    if (found) files.push({ name: found[1].trim(), lines: [] });
    else files.at(-1).lines.push(line);
  }
  return files.map(({ name, lines }) => ({ name, text: lines.join("\n").replace(/\n*$/, "\n") }));
}

export const join = (files) => files.map((f) => (f.name ? `-- ${f.name} --\n` : "") + f.text.replace(/\n*$/, "\n")).join("");

const area = byId("source");
const gutter = byId("gutter");

export class Editor {
  #files = [];
  #open = 0;
  #marks = { errors: [], lines: new Map(), now: 0 };

  constructor(changed, goTo) {
    this.changed = changed;
    this.goTo = goTo;
    area.oninput = () => {
      this.#files[this.#open].text = area.value;
      this.#gutter();
      changed(join(this.#files));
    };
    area.onscroll = () => { gutter.scrollTop = area.scrollTop; };
    area.onkeydown = (e) => {
      if (e.key !== "Tab" || e.shiftKey || e.ctrlKey || area.readOnly || !this.typed) return;
      e.preventDefault(); // after typing a tab completes or indents; before that, and after Escape, it leaves the field
      document.execCommand("insertText", false, (!this.#files[this.#open].name && completion(area)) || "  ");
    };
    document.addEventListener("selectionchange", () => {
      if (document.activeElement === area) showHint(this.#files[this.#open].name ? null : area);
    });
    area.addEventListener("input", () => { this.typed = true; });
    area.addEventListener("keyup", (e) => { if (e.key === "Escape") this.typed = false; });
    area.addEventListener("blur", () => { this.typed = false; });
  }

  set(source) {
    this.#files = split(source);
    this.#open = Math.min(this.#open, this.#files.length - 1);
    this.#show();
  }

  get source() { return join(this.#files); }

  readOnly() { area.readOnly = true; }

  // annotate marks what is wrong: errors are {file, line}, lines say what became of a line of the scenario.
  annotate({ errors, lines }) {
    this.#marks.errors = errors;
    this.#marks.lines = lines;
    this.#tabs();
    this.#gutter();
  }

  // at shows which line the picture is of.
  at(line) {
    if (line === this.#marks.now) return;
    gutter.querySelector(".now")?.classList.remove("now");
    this.#marks.now = line;
    if (!this.#files[this.#open].name) gutter.children[line - 1]?.classList.add("now");
  }

  open(name, line) {
    const i = this.#files.findIndex((f) => f.name === (name ?? ""));
    if (i < 0) return;
    this.#open = i;
    this.#show();
    if (!line) return;
    const lines = area.value.split("\n");
    const start = lines.slice(0, line - 1).join("\n").length + (line > 1 ? 1 : 0);
    area.focus({ preventScroll: true });
    area.setSelectionRange(start, start + (lines[line - 1] ?? "").length);
    area.scrollTop = (gutter.children[line - 1]?.offsetTop ?? 0) - 5 * parseFloat(getComputedStyle(area).lineHeight);
  }

  #show() {
    area.value = this.#files[this.#open].text;
    area.scrollTop = 0;
    this.#tabs();
    this.#gutter();
  }

  #tabs() {
    byId("files").replaceChildren(...this.#files.map((f, i) => el("button", {
      role: "tab", "aria-selected": String(i === this.#open), "aria-controls": "source", tabindex: i === this.#open ? 0 : -1,
      class: this.#marks.errors.some((e) => (e.file ?? "") === f.name) ? "bad" : null,
      onclick: () => { this.#open = i; this.#show(); },
      onkeydown: (e) => {
        const to = { ArrowRight: i + 1, ArrowLeft: i - 1 }[e.key];
        if (this.#files[to]) { this.#open = to; this.#show(); byId("files").children[to].focus(); }
      },
    }, f.name || "scenario")));
  }

  #gutter() {
    const file = this.#files[this.#open];
    const wrong = new Set(this.#marks.errors.filter((e) => (e.file ?? "") === file.name).map((e) => e.line));
    const texts = area.value.split("\n");
    gutter.parentElement.style.setProperty("--digits", Math.max(2, String(texts.length).length));
    gutter.replaceChildren(...texts.map((text, i) => {
      const line = i + 1;
      const result = file.name ? undefined : this.#marks.lines.get(line);
      const bad = wrong.has(line) || result === "fail";
      const name = [bad && "bad", !file.name && line === this.#marks.now && "now"].filter(Boolean).join(" ") || null;
      const onclick = file.name ? null : () => this.goTo(line);
      return el("div", { class: name, "data-text": text, onclick }, `${bad ? "✗ " : ""}${line}`);
    }));
    gutter.scrollTop = area.scrollTop;
  }
}
