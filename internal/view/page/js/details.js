// The column at the side: one thing with its object and what one can do to it, or the way of a packet hop by hop.
import { el, byId, fill, yaml } from "./dom.js";
import { textOf, decides } from "./way.js";

const column = byId("details");

const objectOf = (t, open) => t.object && el("details", { open }, el("summary", {}, `${t.object.kind} as kubectl shows it`), el("pre", { tabindex: 0 }, yaml(t.object)));

const entry = (name, value) => (value && value.length > 0 ? [el("dt", {}, name), el("dd", {}, value)] : []);

const button = (text, f, why) => el("button", { onclick: f, title: why }, text);

// Deeds are lines of a scenario, with a line that lets happen what follows from them.
function deedsOf(t, things, act) {
  const n = t.name;
  if (t.kind === "node") {
    const cut = (things.get("network")?.cut ?? []).length > 0;
    return [
      t.wrong === "off" ? button("Switch it on", () => act(`node-up ${n}`, "settle")) : button("Kill the node", () => act(`node-down ${n}`, "advance 60s"), "Power off, and a minute passes"),
      t.wrong !== "off" && (t.agent === "runs" ? button("Kill its agent", () => act(`agent ${n} kill`, "settle")) : button("Start its agent", () => act(`agent ${n} start`, "settle"))),
      t.wrong !== "off" && (t.switch === "runs" ? button("Kill Open vSwitch", () => act(`ovs ${n} kill`, "settle")) : button("Start Open vSwitch", () => act(`ovs ${n} start`, "settle"))),
      cut ? button("Mend the network", () => act("heal", "settle")) : button("Cut its link", () => act(`partition ${n} | *`, "advance 60s"), "Nobody reaches it, and a minute passes"),
      t.wrong === "hears of changes late" ? button("Let it hear again", () => act(`watch ${n} release`, "settle")) : button("Delay its watch", () => act(`watch ${n} hold`), "It is told nothing new from Kubernetes"),
      button("Add a Pod", () => {
        let i = 1;
        while (things.has(`pod/default/pod-${i}`)) i++;
        act(`pod default/pod-${i} node=${n}`, "settle");
      }),
    ];
  }
  if (t.kind === "pod") {
    return [
      t.wrong === "not ready" ? button("Make it ready", () => act(`pod-ready ${n} true`, "settle")) : button("Make it not ready", () => act(`pod-ready ${n} false`, "settle")),
      button("Delete it", () => act(`pod-delete ${n}`, "settle")),
    ];
  }
  if (t.kind === "service") return [button("Delete it", () => act(`delete service ${n}`, "settle"))];
  if (t.kind === "egress") return [button("Delete it", () => act(`delete egress ${n}`, "settle"))];
  return [];
}

const kinds = { pod: "Pod", service: "Service", egress: "Egress", host: "Host outside", node: "Node", router: "Router" };

export function showThing(t, things, { act, pick, dump, sending, close }) {
  const link = (id, text) => (things.has(id) ? el("button", { class: "owner", onclick: () => pick(things.get(id)) }, text) : text);
  const list = (items) => items.flatMap((x, i) => (i > 0 ? [", ", x] : [x]));
  const endpoints = (t.endpoints ?? []).slice(0, 50).map((e) => [link(`pod/${e.pod}`, e.pod || e.ip), e.ready ? "" : " (not ready)"]);
  fill(column,
    el("div", { class: "sheet" }, el("h2", {}, `${kinds[t.kind]} ${t.name}`), el("button", { onclick: close, "aria-label": "Close" }, "✕")),
    sending && el("p", {}, "Now click where a packet should go: a Service, a Pod, a host outside."),
    act && el("div", { class: "deeds" }, deedsOf(t, things, act)),
    el("dl", {}, entry("State", t.wrong || "all is well"), entry(t.kind === "egress" ? "Address" : "Addresses", (t.ips ?? []).join(", ")), t.node && entry("Node", [link(`node/${t.node}`, t.node)]),
      entry("Second card", (t.cards ?? []).map((c) => `${c.ip} in ${c.network}${c.wrong ? ` (${c.wrong})` : ""}`).join(", ")),
      entry("Ports", (t.ports ?? []).join(", ")), t.kind === "service" && entry("Endpoints", endpoints.length > 0 ? list(endpoints).flat() : "none"),
      entry("Labels", Object.entries(t.labels ?? {}).map(([k, v]) => `${k}=${v}`).join(", "))),
    objectOf(t, t.kind !== "node"),
    t.kind === "node" && dump && el("details", { ontoggle: (e) => { if (e.target.open) dump(t.name, e.target.lastChild); } },
      el("summary", {}, "Flows, routes and rules on it"), el("pre", { tabindex: 0 }, "…")),
  );
}

export function showPacket(packet, stops, things, { pick, draw, keep }) {
  const owner = (text) => {
    const [kind, name] = text.split(" ");
    const id = `${kind.toLowerCase()}/${(name ?? "").replace(/:.*/, "")}`;
    return things.has(id) ? el("button", { class: "owner", onclick: () => pick(things.get(id)) }, text) : text;
  };
  const lines = (stop) => el("table", {}, stop.lines.filter(decides).map((l) => el("tr", { class: l.drop ? "drop" : null },
    el("td", {}, l.where), el("td", {}, textOf(l), l.owner && l.owner !== "host" ? [" ← ", owner(l.owner)] : []))));
  fill(column,
    el("h2", {}, `${packet.from} → ${packet.to}`),
    !stops.some((s) => s.words.includes(packet.reason)) && el("p", {}, packet.reason),
    packet.count > 1 && el("p", {}, `${packet.count} connections fared like this one.`),
    el("ol", { class: "hops" }, stops.map((s) => el("li", { class: s.bad ? `bad ${packet.verdict}` : s.back ? "back" : null },
      el("p", {}, el("b", {}, s.name), /^[A-Z]/.test(s.words) ? ": " : " ", s.words),
      el("details", {}, el("summary", {}, "tables, flows, rules"), lines(s))))),
    el("div", { class: "deeds" }, draw && button("Show it in the cluster", draw),
      keep && button("Keep it as a check", keep, "Writes a probe into the scenario")),
  );
}

export function showNothing(text) {
  fill(column, el("h2", {}, "What is this?"), ...text.map((t) => el("p", {}, t)));
}
