// The simulator in a worker, so that the page never stalls. It is sent {program} once, then {request}.
importScripts("wasm_exec.js");

async function load() {
  const file = await fetch("../towtank.wasm.br");
  if (!file.ok) throw new Error(`towtank.wasm.br: ${file.status} ${file.statusText}`);
  const bytes = new Uint8Array(await file.arrayBuffer());
  // A server that knows .br has the browser unpack it. WebAssembly begins with a zero, and this packed file does not.
  if (bytes[0] === 0) return WebAssembly.compile(bytes);
  const { decompress } = await import("../third_party/brotli.js");
  return WebAssembly.compile(decompress(bytes));
}

let started;

async function start(program) {
  program ??= await load();
  const go = new Go();
  const ready = new Promise((resolve) => { self.towtankReady = resolve; });
  go.run(await WebAssembly.instantiate(program, go.importObject)).then(() => { self.towtank = undefined; });
  await ready;
  postMessage({ program });
}

onmessage = async ({ data }) => {
  try {
    if (!data.request) {
      await (started = start(data.program));
      return;
    }
    await started;
    if (!self.towtank) throw new Error("the simulator stopped: load the page again");
    postMessage({ answer: self.towtank(data.request) });
  } catch (e) {
    postMessage({ failed: e.message });
  }
};
