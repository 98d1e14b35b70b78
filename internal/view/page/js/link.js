// A link is the run: the scenario with its manifests, and the seed, compressed behind the #. Its version follows them,
// where a page from before there was one does not look; a link without it is of version 1. After it comes
// the table of pasted manifests, if there is one: they themselves are not in a link, as they may have secrets.
const linkVersion = 1;

// Of a link's scenario, in bytes: a few kilobytes of link can inflate to gigabytes.
const linkMost = 16 << 20;

async function through(bytes, stream) {
  const reader = new Blob([bytes]).stream().pipeThrough(stream).getReader();
  const parts = [];
  for (let size = 0, part; !(part = await reader.read()).done; parts.push(part.value)) {
    size += part.value.length;
    if (size > linkMost) throw new RangeError(`The link has more than ${linkMost >> 20} MiB`);
  }
  return new Uint8Array(await new Blob(parts).arrayBuffer());
}

export async function toLink({ name, source, seed, pasted }) {
  const table = pasted?.source === source ? [pasted.table] : [];
  const packed = await through(new TextEncoder().encode(JSON.stringify([name, source, seed, linkVersion, ...table])), new CompressionStream("deflate-raw"));
  let text = "";
  for (const byte of packed) text += String.fromCharCode(byte);
  return "#run=" + btoa(text).replaceAll("+", "-").replaceAll("/", "_").replace(/=+$/, "");
}

export async function fromLink(hash) {
  if (!hash.startsWith("#run=")) return null;
  const text = atob(hash.slice(5).replaceAll("-", "+").replaceAll("_", "/"));
  const plain = await through(Uint8Array.from(text, (c) => c.charCodeAt(0)), new DecompressionStream("deflate-raw"));
  const [name, source, seed, version = 1, table] = JSON.parse(new TextDecoder().decode(plain));
  if (version > linkVersion) throw new RangeError("The link is from a later release of Towtank");
  return { name: String(name), source: String(source), seed: Number(seed), table };
}
