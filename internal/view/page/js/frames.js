// A frame is a place on the timeline: a moment of the record, or the end of a step that changed nothing to see.

export function framesOf(run) {
  const moments = Map.groupBy(run.moments.map((m, i) => ({ ...m, upTo: i + 1 })), (m) => m.step);
  const packets = Map.groupBy(run.packets, (p) => p.step);
  const frames = [];
  let upTo = 0;
  run.steps.forEach((step, i) => {
    const of = moments.get(i) ?? [];
    for (const m of of) {
      upTo = m.upTo;
      frames.push({ step: i, time: m.t_ns, upTo });
    }
    if (of.length === 0 || packets.has(i)) frames.push({ step: i, upTo });
    // The last one is of the end of the step.
    Object.assign(frames.at(-1), { time: step.t_ns, last: true, packets: packets.get(i) ?? [] });
  });
  return frames;
}

let latest = { run: null, upTo: 0, things: new Map() };

// thingsAt returns what stands on the whiteboard after so many moments, by id. Going forward costs what changed.
export function thingsAt(run, upTo) {
  if (latest.run !== run || latest.upTo > upTo) latest = { run, upTo: 0, things: new Map() };
  for (const moment of run.moments.slice(latest.upTo, upTo)) {
    for (const thing of moment.set ?? []) latest.things.set(thing.id, thing);
    for (const id of moment.gone ?? []) latest.things.delete(id);
  }
  latest.upTo = upTo;
  return latest.things;
}

// holdersOf returns the addresses of an Egress or a Service, each with the node that its status names, or "".
function holdersOf(thing, nodes) {
  const status = thing.object?.status ?? {};
  if (thing.kind === "egress") {
    const placed = (ip) => status.conditions?.find((c) => c.type === `Address/${ip}`)?.node;
    return (thing.ips ?? []).map((ip) => [ip, thing.node ?? placed(ip) ?? ""]);
  }
  // A Service names its holder in the hostname, with a prefix if the node's name is an IP address.
  const nodeOf = (name = "") => [name, name.replace(/^node-/, "")].find((n) => nodes.has(n)) ?? "";
  return (status.loadBalancer?.ingress ?? []).filter((i) => i.ip).map((i) => [i.ip, nodeOf(i.hostname)]);
}

// These commands only wait or look, so they do not cause an address to move.
const passive = /^(\[\S+\] )*(settle|advance|step|probe|open|send|close|stream|lookup|trace|get|dump|mark|expect)\b/;

// movesOf returns the moves of Egress IPs and load-balancer IPs from one node to another. A move ends when the status
// names the new node. It starts with the step that made the old node unhealthy, or else with the last change before it.
export function movesOf(run, frames) {
  const nodes = new Set();
  const holders = new Map(); // by the ID of an Egress or a Service: the last node of each address
  const failedAt = new Map(); // by the name of an unhealthy node: the index of a step
  const moves = [];
  run.moments.forEach((moment, i) => {
    for (const id of moment.gone ?? []) holders.delete(id);
    for (const thing of moment.set ?? []) {
      if (thing.kind === "node") nodes.add(thing.name);
      if (thing.kind === "node" && !thing.wrong) failedAt.delete(thing.name);
      if (thing.kind === "node" && thing.wrong && !failedAt.has(thing.name)) failedAt.set(thing.name, moment.step);
      if (thing.kind !== "egress" && thing.kind !== "service") continue;
      const before = holders.get(thing.id) ?? new Map();
      const now = holdersOf(thing, nodes);
      // The status may name no node, or no address, in the middle of a move.
      holders.set(thing.id, new Map([...before, ...now.filter(([, node]) => node)]));
      for (const [ip, to] of now) {
        const from = before.get(ip);
        if (!from || !to || from === to) continue;
        const latest = failedAt.get(from) ?? moment.step;
        const index = run.steps.findLastIndex((s, n) => n <= latest && s.result !== "skip" && !passive.test(s.text));
        const took = moment.t_ns - (run.steps[index - 1]?.t_ns ?? 0);
        const frame = frames.findIndex((f) => f.upTo > i);
        moves.push({ ip, from, to, time: moment.t_ns, took, cause: run.steps[index], frame });
      }
    }
  });
  return moves;
}

// gapsOf returns the outages of all streams, each with the frames at which it began and ended. The path of a lost
// packet is recorded only for the first gap of a stream that failed.
export function gapsOf(run, frames) {
  const frameAt = (time) => Math.max(0, frames.findLastIndex((f) => f.time <= time));
  return run.steps.flatMap((step, i) => (step.gaps ?? []).map((gap, n) => ({
    ...gap,
    step,
    between: [gap.from_ns, gap.to_ns].map(frameAt),
    packet: n === 0 && run.packets.find((p) => p.step === i),
  })));
}

const faults = /^(agent|protocol|ovs|node-[a-z]+|api-restore|conntrack-fill|partition|heal|loss|clock|watch|fail|host|address|inject)\b/;

// sortOf says what a step is to the eye: fail, fault, packet, or "".
export function sortOf(run, frame) {
  const step = run.steps[frame.step];
  if (!frame.last) return "";
  if (step.result === "fail" || run.invariants.some((i) => i.after === step.line)) return "fail";
  if (faults.test(step.text)) return "fault";
  return frame.packets.length > 0 ? "packet" : "";
}
