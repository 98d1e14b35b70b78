// The way of a packet in words: one stop for each machine that it came to, and what was decided there.

// addressBook names the owner of an IP address.
export function addressBook(things) {
  const names = new Map();
  for (const kind of ["egress", "service", "node", "host", "pod"]) {
    for (const t of things.values()) if (t.kind === kind) for (const ip of t.ips ?? []) names.set(ip, t);
  }
  return (ip) => names.get(ip);
}

const flow = /(?:^|\s)(?:tcp|udp|sctp|icmp6?) (\S+) -> (\S+)/;
const hostOf = (address) => (/^\[?(.*?)\]?(?::\d+)?$/.exec(address.includes("]") || address.split(":").length === 2 ? address : `[${address}]`) ?? [])[1];

function idOf(name, things) {
  return [`pod/${name}`, `node/${name}`, `host/${name}`, `router/${name}`].find((id) => things.has(id)) ?? null;
}

// stopsOf returns [{id, name, back, bad, words, lines}] for the way there and back.
export function stopsOf(packet, things) {
  const owner = addressBook(things);
  const named = (address) => {
    const t = owner(hostOf(address));
    if (!t) return address;
    return t.kind === "egress" ? `Egress ${t.name}` : t.name;
  };
  const stops = [];
  for (const line of packet.way) {
    if (line.leg > 1 && !(packet.verdict === "drop" && line.drop)) continue;
    if (line.text.startsWith("frame for ")) continue; // others on the link see it, too
    let last = stops.at(-1);
    if (line.node === "fabric") {
      if (last) last.lines.push(line);
      continue;
    }
    if (!last || last.name !== line.node || last.leg !== line.leg) {
      last = { name: line.node, id: idOf(line.node, things), leg: line.leg, back: line.leg > 0, lines: [] };
      stops.push(last);
    }
    last.lines.push(line);
  }
  stops.forEach((stop, i) => { stop.words = wordsOf(stop, stops[i + 1], i, packet, named); });
  const end = stops.at(-1);
  if (end && packet.verdict === "reject") markRefusal(stops);
  if (end && packet.verdict === "drop") {
    // What the wire drops ends at the machine that it was for.
    const wire = end.lines.at(-1);
    const [, to] = (wire.node === "fabric" && wire.drop && wire.where.split(" -> ")) || [];
    if (to && to !== end.name) stops.push({ name: to, id: idOf(to, things), leg: end.leg, back: end.back, lines: [end.lines.pop()], bad: true, words: `does not get it: ${packet.reason}` });
    else Object.assign(end, { bad: true, words: `is where it ends: ${packet.reason}` });
  }
  return stops;
}

// markRefusal marks the stop that refuses a connection. Those after it carry the reset or the ICMP error back.
function markRefusal(stops) {
  const first = (is) => stops.findIndex((s) => s.lines.some((l) => l.node !== "fabric" && is(l)));
  const at = [(l) => l.where === "agent" || l.drop, (l) => /\[RST|icmp6? .* \{/.test(l.text)].map(first).find((i) => i >= 0) ?? stops.length - 1;
  const refuser = stops[at];
  const before = stops[at - 1];
  if (before?.name === refuser.name) {
    before.lines.push(...refuser.lines);
    stops.splice(at, 1);
  }
  const end = before?.name === refuser.name ? before : refuser;
  Object.assign(end, { bad: true, back: false, words: "refuses the connection" });
  for (const stop of stops.slice(stops.indexOf(end) + 1)) {
    Object.assign(stop, { back: true, words: stop === stops.at(-1) ? "is refused" : "passes the refusal on" });
  }
}

function wordsOf(stop, next, i, packet, named) {
  const said = [];
  const say = (text) => { if (!said.includes(text)) said.push(text); };
  if (i === 0 || (stop.back && stop.lines[0].where === "route" && stop.id && !stop.id.startsWith("node/"))) {
    return stop.back ? "answers" : `sends to ${packet.to}`;
  }
  for (const line of stop.lines) {
    const [, after] = line.text.split("=> ");
    const [, from, to] = flow.exec(after ?? line.text) ?? [];
    const own = line.owner?.replace(/:[a-z]+\/v[46]$|:[^ ]*$/, "");
    if (after && own?.startsWith("Service ")) say(`${own} picks ${named(to)}`);
    else if (own?.startsWith("Egress ")) say(own.replace(/ of Pod.*| \(.*/, "") + " applies");
    else if (after && line.where.startsWith("nat POSTROUTING") && !stop.back) say(`it leaves as ${hostOf(from)}`);
    if (line.text.startsWith("delivered: ") && !line.text.includes("{")) {
      const [, source] = flow.exec(line.text) ?? [];
      say(stop.back ? "gets the answer" : `gets it, from ${named(source)}`);
    }
  }
  if (next && stop.id?.startsWith("node/") && !said.some((text) => text.endsWith(` ${next.name}`))) say(`${stop.lines.some((l) => l.where === "tunnel" && l.text.startsWith("to ")) ? "through the tunnel " : ""}to ${next.name}`);
  return said.length > 0 ? said.join(", ") : "passes it on";
}

// tableOf shortens a line for people: the cookie and the table stand elsewhere.
export const textOf = (line) => line.text.replace(/^cookie=0x[0-9a-f]+, table=\d+, /, "");

const passing = /^(miss|priority=0 actions=goto_table:\d+)$/;
export const decides = (line) => line.drop || !passing.test(textOf(line));
