import js from "@eslint/js";
import globals from "globals";

export default [
  js.configs.recommended,
  { languageOptions: { globals: globals.browser } },
  // The worker loads Go's wasm_exec.js, which defines Go.
  { files: ["**/worker.js"], languageOptions: { globals: { ...globals.worker, Go: "readonly" } } },
];
