// What the page knows. The modules running.js, stage.js and opening.js share it.
import { openTank } from "./tank.js";
import { Editor } from "./editor.js";
import { Reach } from "./reach.js";
import { run } from "./running.js";
import { goToLine, followCell, dropPacket, follow, showShown } from "./stage.js";
import { tell } from "./opening.js";

export const tank = openTank();
export const page = { name: "", source: "", seed: 1, run: null, frames: [], at: 0, things: new Map(), from: null, packet: null, shown: null };
// What a test, or somebody at the console, may ask.
globalThis.towtankPage = page;

export const editor = new Editor((source) => { page.source = source; tell(); run(); }, (line) => goToLine(line));

export const reach = new Reach({
  follow: followCell,
  sends: !tank.runs,
  dropPacket,
  viewChanged: () => page.packet ? follow(page.packet) : showShown(),
  wantTable: () => run(() => {}),
  nodeAddresses: () => new Set((page.run?.moments ?? []).flatMap((m) => m.set ?? []).filter((t) => t.kind === "node")
    .flatMap((node) => node.ips ?? [])),
});
