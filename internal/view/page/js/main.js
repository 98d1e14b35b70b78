// The page's entry point. Each module imports only those before it: state, live, stage, running, opening.
import { page, handlers } from "./state.js";
import { goToLine, followCell, dropPacket, follow, showShown } from "./stage.js";
import { run, act } from "./running.js";
import { load, tell, openAddress } from "./opening.js";

function edit(source) {
  page.source = source;
  tell();
  run();
}

const showAgain = () => page.packet ? follow(page.packet) : showShown();

Object.assign(handlers, { goToLine, followCell, dropPacket, showAgain, run, act, load, edit });
page.load = load;
addEventListener("hashchange", openAddress);
openAddress();
