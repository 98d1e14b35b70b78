// The page's entry point.
import { page } from "./state.js";
import { load, openAddress } from "./opening.js";

page.load = load;
addEventListener("hashchange", openAddress);
openAddress();
