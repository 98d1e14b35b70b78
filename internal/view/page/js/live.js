// The link to the cluster of towtank serve.
import { byId, toast } from "./dom.js";
import { page, handlers } from "./state.js";

// served has the last version of the cluster that was shown, and why the server does not answer.
export const served = { source: null, faults: [], failure: "" };
export const isLive = () => served.source !== null && page.source === served.source;

export function showLive() {
  if (!globalThis.towtankFollows) return;
  const [text, back] = byId("live").children;
  const faults = served.faults.length > 0 ? ` Faults: ${served.faults.join("; ")}. Map and Table do not include them.` : "";
  byId("live").hidden = false;
  byId("live").classList.toggle("off", !isLive() || served.failure !== "");
  back.hidden = isLive() || served.source === null;
  back.onclick = () => { handlers.load(served); showLive(); };
  if (served.failure) text.textContent = `Not live: towtank serve does not answer (${served.failure}).`;
  else if (isLive()) text.textContent = `Live: the page follows the cluster, and its buttons act on the cluster.${faults}`;
  else text.textContent = served.source === null ? "Connecting to the cluster …" : "Not live: this is a copy, and nothing here changes the cluster.";
}

// actLive has the cluster do steps. Time passes there by itself.
export async function actLive(lines) {
  const body = lines.filter((line) => !/^(settle|advance)\b/.test(line)).join("\n");
  const answer = await fetch(`fault${location.search}`, { method: "POST", body }).catch((e) => new Response(e.message, { status: 503 }));
  toast(answer.ok ? `Done in the cluster: ${body}` : await answer.text());
}
