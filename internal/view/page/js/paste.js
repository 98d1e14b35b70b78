// The dialog for manifests, and for the earlier ones that they are compared with.
import { byId } from "./dom.js";

/**
 * @param {(request: object) => Promise<object>} ask the simulator
 * @param {(example: {name: string, source: string, table: object}) => void} load opens the result
 */
export function offerPasting(ask, load) {
  const button = byId("run-paste");
  byId("open-paste").onclick = () => byId("paste").showModal();
  button.onclick = async () => {
    const earlier = byId("compare").open && byId("earlier").value.trim() !== "";
    const request = { do: "table", source: byId("manifests").value, seed: 1 };
    if (earlier) request.against = byId("earlier").value;
    Object.assign(button, { disabled: true, textContent: "Testing …" });
    const reply = await ask(request).catch((e) => ({ errors: [{ text: e.message }] }));
    Object.assign(button, { disabled: false, textContent: "Run it" });
    const place = (e) => [earlier && e.file, e.line && `line ${e.line}`].filter(Boolean).join(", ");
    byId("paste-error").textContent =
      (reply.errors ?? []).map((e) => [place(e), e.text].filter(Boolean).join(": ")).join("\n");
    if (!reply.text) return;
    byId("paste").close();
    load({ name: "pasted.scenario", source: reply.text, table: reply.table });
  };
}
