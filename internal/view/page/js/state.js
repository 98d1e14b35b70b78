// What the page knows. The modules stage.js, running.js and opening.js share it.
import { openTank } from "./tank.js";
import { Editor } from "./editor.js";
import { Reach } from "./reach.js";

export const tank = openTank();
export const page = { name: "", source: "", seed: 1, run: null, frames: [], at: 0, things: new Map(), from: null, packet: null, shown: null };
// What a test, or somebody at the console, may ask.
globalThis.towtankPage = page;

// handlers has the functions that an earlier module calls in a later one. main.js sets them.
export const handlers = {};

export const editor = new Editor((source) => handlers.edit(source), (line) => handlers.goToLine(line));

export const reach = new Reach({
  follow: (from, cell) => handlers.followCell(from, cell),
  sends: !tank.runs,
  dropPacket: () => handlers.dropPacket(),
  viewChanged: () => handlers.showAgain(),
  wantTable: () => handlers.run(() => {}),
  nodeAddresses: () => new Set((page.run?.moments ?? []).flatMap((m) => m.set ?? []).filter((t) => t.kind === "node")
    .flatMap((node) => node.ips ?? [])),
});
