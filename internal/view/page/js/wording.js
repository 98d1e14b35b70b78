// The sentences that explain a failed step or a lost packet.

// sentence makes one of a reason. Names of Pods and nodes stay as they are, and a flow is shown on the packet's way.
export const sentence = (s) => s.replace(/ \((table|end|group)\b[^]*\)$/, "").replace(/^(no|the|want|connection) /, (w) => w[0].toUpperCase() + w.slice(1)).replace(/[^.?!]$/, "$&.");

// reasonOf says why a step failed: what was wanted, unless one packet was lost, and why it went as it did.
export function reasonOf(step) {
  const detail = (step.detail ?? "").split("\n")[0];
  return [(!step.why || step.got.verdict === "ok" || !step.got.verdict) && detail, step.why].filter(Boolean).map(sentence).join(" ");
}

export const failure = (step) => `Line ${step.line} failed: ${reasonOf(step)}`;
