// Who answers the page's requests: the simulator in a worker, the one of `towtank view`, or nobody, in a report.
// A request and its response are those of internal/view/session.

// A worker has one tank. The first one compiles the program, and the second one gets it from there.
function workerTank(program) {
  const worker = new Worker("js/worker.js");
  const waiting = [];
  let compiled;
  const ready = new Promise((resolve) => { compiled = resolve; });
  worker.onmessage = ({ data }) => {
    if (data.program) compiled(data.program);
    else if (data.failed) waiting.splice(0).forEach((w) => w.reject(new Error(data.failed)));
    else waiting.shift()?.resolve(JSON.parse(data.answer));
  };
  worker.onerror = (e) => waiting.splice(0).forEach((w) => w.reject(new Error(e.message || "the simulator stopped")));
  worker.postMessage({ program });
  return {
    program: ready,
    waiting,
    stop() {
      worker.terminate();
      waiting.splice(0).forEach((w) => w.reject(new Error("the scenario was changed meanwhile")));
    },
    ask: (request) => new Promise((resolve, reject) => {
      waiting.push({ resolve, reject });
      worker.postMessage({ request: JSON.stringify(request) });
    }),
  };
}

const patience = 500; // ms

// renewableTank can give up a run that nobody waits for any more, by ending its worker.
function renewableTank(program) {
  let tank = workerTank(program);
  return {
    program: tank.program,
    ask: (request) => tank.ask(request),
    // hurry is called when something newer waits: what is under way has a little more time.
    async hurry() {
      const [slow, [run]] = [tank, tank.waiting];
      const compiled = await slow.program;
      setTimeout(() => {
        if (!run || slow.waiting[0] !== run) return;
        slow.stop();
        tank = workerTank(compiled);
      }, patience);
    },
  };
}

function browserTank() {
  const first = renewableTank();
  let second;
  return {
    ask: first.ask,
    hurry: first.hurry,
    // The whole run with the end of the file, or its table, takes longer: it must not make a click wait.
    async end(request) {
      second ??= renewableTank(await first.program);
      second.hurry();
      return second.ask({ do: "end", ...request });
    },
  };
}

function serverTank() {
  // The page's query has the key that the server asks for.
  // The server ends a run whose request is aborted. Of each kind only the newest is waited for.
  const newest = {};
  const ask = async (request) => {
    const { signal } = (newest[request.do] = new AbortController());
    const answer = await fetch(`tank${location.search}`, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(request), signal });
    if (!answer.ok) throw new Error(await answer.text());
    return answer.json();
  };
  const giveUp = (...kinds) => {
    const slow = kinds.map((kind) => newest[kind]);
    setTimeout(() => slow.forEach((request) => request?.abort()), patience);
  };
  return {
    ask,
    hurry: () => giveUp("run"),
    end(request) {
      giveUp("end", "reach");
      return ask({ do: "end", ...request });
    },
  };
}

export function openTank() {
  const runs = document.getElementById("runs");
  if (runs) return { runs: JSON.parse(runs.textContent) };
  return document.querySelector("meta[name=tank]") ? serverTank() : browserTank();
}

// recorded returns the record of a run that is in a packed file. A server that knows .gz has the browser unpack it.
export async function recorded(name) {
  const file = await fetch(name);
  return new Response(file.headers.get("Content-Encoding") ? file.body : file.body.pipeThrough(new DecompressionStream("gzip"))).json();
}
