// What the command under the cursor means, and how it is written. The commands describe themselves in scenarios/lang.
import { el, byId, fill } from "./dom.js";

let commands = [];

export const learn = (list) => { commands = list; };

// wordAt returns the command at the cursor as far as it is written, and whether the cursor is at its end.
function wordAt(area) {
  const start = area.value.lastIndexOf("\n", area.selectionStart - 1) + 1;
  const [line] = area.value.slice(start).split("\n", 1);
  const [, before, word] = /^(\s*(?:\[!?\w+\]\s*)*)([\w-]*)/.exec(line);
  return { word, typing: start + before.length + word.length === area.selectionStart };
}

const startingWith = (word) => commands.filter((c) => word && c.name.startsWith(word));

// completion returns what is missing of the command that is being written, as far as there is one way to go on.
export function completion(area) {
  const { word, typing } = wordAt(area);
  const names = typing ? startingWith(word).map((c) => c.name) : [];
  if (names.length === 0) return "";
  let end = names[0].length;
  while (names.some((name) => name.slice(0, end) !== names[0].slice(0, end))) end--;
  return names[0].slice(word.length, end) + (names.length === 1 ? " " : "");
}

// showHint says what is known of the line with the cursor; null: nothing.
export function showHint(area) {
  const { word, typing } = area ? wordAt(area) : {};
  const command = commands.find((c) => c.name === word);
  const others = typing && !command ? startingWith(word) : [];
  fill(byId("hint"), command ? [el("code", {}, command.usage), ` ${command.meaning}`] : others.length > 0 && ["Tab completes: ", el("code", {}, others.map((c) => c.name).join("  "))]);
}
